"""Observes which values a command assigns to generated fields, including random values and clock readings.

Comparing two runs (see `generated.py`) cannot recognize such values. This module notes the value of each field when its
object is decoded or constructed. It reports only assignments that it has observed, so it never stops a command that
ignores the field. It cannot observe a constructor that is not Python code, such as the constructor of a Struct.
"""

import inspect
import sys
from annotationlib import Format
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any

from oarlock.codec import canonical, wire
from oarlock.codec.evolution.fitting import Added
from oarlock.codec.evolution.generated import Generated
from oarlock.codec.types.records import Field
from oarlock.codec.types.traversal import Traversal

_MODEL_FACTORIES = ("model_construct", "model_copy", "model_validate", "model_validate_json")


class Assignments:
    """Observes the second run of a command. `generated` has the fields that the first run has omitted."""

    def __init__(self, generated: Iterable[Generated]) -> None:
        self._fields: dict[type, dict[str, Field]] = {}
        for part in generated:
            self._fields.setdefault(part.cls, {})[part.name] = part.field
        constructors = {cls: inspect.getattr_static(cls, "__init__") for cls in self._fields}
        self._constructors = {
            cls: (function.__code__, inspect.signature(function, annotation_format=Format.FORWARDREF).parameters)
            for cls, function in constructors.items()
            if inspect.isfunction(function)
        }
        self._objects: list[Any] = []
        self._defaults: set[tuple[str, bytes]] = set()  # the values from factories, which the command may also copy

    def decoded(self, value: Any) -> None:
        """Notes the objects in a row or in the arguments, before the command can change them."""
        Traversal(lambda part, _: self._note(part), canonical.field_names).apply(value, "")

    @contextmanager
    def observing_constructors(self) -> Iterator[None]:
        if sys.getprofile() is not None:  # The hook of a running profiler could not be restored.
            yield
            return
        try:
            sys.setprofile(self._on_event)
            yield
        finally:
            sys.setprofile(None)

    def among(self, generated: Iterable[Generated]) -> set[str]:
        """Returns the names of the omitted fields whose values the command has assigned."""
        assigned = {pair for owner in self._objects for pair in self._values(owner)} - self._defaults
        return {
            part.name for part in generated if not part.is_default and (part.name, wire.encode(part.value)) in assigned
        }

    def _on_event(self, frame: FrameType, event: str, result: Any) -> None:
        if event != "return":
            return
        code = frame.f_code
        if code.co_name in _MODEL_FACTORIES:
            self._note_models(result)
        elif code.co_name == "__init__" and code.co_argcount:
            variables = frame.f_locals
            owner = variables.get(code.co_varnames[0])
            if hasattr(type(owner), "__pydantic_fields_set__"):
                self._note_models(owner)
            elif (constructor := self._constructors.get(type(owner))) and constructor[0] is code:
                passed = [name for name, part in constructor[1].items() if variables.get(name) is not part.default]
                self._note(owner, passed)

    def _note_models(self, model: Any) -> None:
        """Notes a pydantic model and the models in it, which pydantic creates without calling their constructors."""

        def visit(part: Any, _: str) -> Any:
            provided = getattr(part, "__pydantic_fields_set__", None)
            return part if provided is None else self._note(part, provided)

        with suppress(RecursionError):  # A model that is never stored may contain a cycle.
            Traversal(visit, canonical.field_names).apply(model, "")

    def _note(self, owner: Any, provided: Iterable[str] = ()) -> Any:
        if type(owner) in self._fields:
            self._objects.append(owner)
            self._defaults.update((name, data) for name, data in self._values(owner) if name not in provided)
        return owner

    def _values(self, owner: Any) -> Iterator[tuple[str, bytes]]:
        for name, field in self._fields[type(owner)].items():
            yield name, wire.encode(Added(owner, field, getattr(owner, name, None), False).plain())
