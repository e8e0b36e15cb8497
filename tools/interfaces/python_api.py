"""Describes the public Python names, and the signatures of the objects in the Python API reference.

A class that users never import, or that both clients have, is named after the first class of its section, as in
`AsyncClient/Lock`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import dis
import inspect
import pkgutil
import re
from collections.abc import Iterator
from typing import Any

from tools.generators.python_reference import CONSTRUCTED, INTERNAL, SECTIONS
from tools.interfaces.items import Item, present

_PACKAGES = ("oarlock", "oarlock.client", "oarlock.typed", "oarlock.embedded")  # Their `__all__` is public.
_OTHER_NAMES = (  # The manual of this or an earlier release gives these import paths.
    *("oarlock:__version__", "oarlock.testing:LocalMember", "oarlock.testing:isolated", "oarlock.tls:TlsError"),
    "oarlock.testing:LocalStore",
    *(f"oarlock.typed.failed_timers:{name}" for name in ("FailedTimer", "FailedTimers", "AsyncFailedTimers")),
    *("oarlock.kv:KvMachine", "oarlock.kv:list_page", "oarlock.machine:Environment"),
    "oarlock.runtime.checkpoints.durable_state:roll_back_offline",
)
_PROTOCOL = re.compile(r"__(a?(enter|exit|iter|next)|(get|set|del)item|call|await|len|contains|reversed|bool)__")


def describe() -> Iterator[Item]:
    importable = dict(_importable())
    yield from ((f"import {path}", {}) for path in importable)
    for _, _, section in SECTIONS:
        for documented in section:
            is_part_of_client = section[0].__name__.endswith("Client") and documented is not section[0]
            owner = "" if documented in importable.values() and not is_part_of_client else f"{section[0].__name__}/"
            name = f"python {owner}{documented.__name__}"
            if inspect.isclass(documented):
                yield from describe_class(name, documented, is_constructed=documented in CONSTRUCTED)
            else:
                yield from _function(name, documented)


def _importable() -> Iterator[tuple[str, Any]]:
    paths = [f"{package}:{name}" for package in _PACKAGES for name in pkgutil.resolve_name(package).__all__]
    events = pkgutil.resolve_name("oarlock.embedded:Event").__args__
    for path in (*paths, *_OTHER_NAMES, *(f"oarlock.embedded.events:{event.__name__}" for event in events)):
        with contextlib.suppress(ImportError, AttributeError):  # The comparison reports a missing name.
            yield path.replace(":", "."), pkgutil.resolve_name(path)


def describe_class(name: str, cls: type, *, is_constructed: bool) -> Iterator[Item]:
    bases = [base.__name__ for base in cls.__mro__[1:] if issubclass(base, Exception)]
    yield (
        name,
        present(bases=bases, unpacks_to=getattr(cls, "_fields", None), code=bases and getattr(cls, "code", None)),
    )
    is_record = dataclasses.is_dataclass(cls) or issubclass(cls, tuple)
    if is_constructed or is_record or bases:
        yield from _parameters(name, list(inspect.signature(cls).parameters.values()))
    for key, value in _members(cls).items():
        if (key.startswith("_") and not _PROTOCOL.fullmatch(key)) or key in INTERNAL:
            continue
        if inspect.isfunction(value) or isinstance(value, (classmethod, staticmethod)):
            yield from _function(f"{name}.{key}", getattr(cls, key), has_self=inspect.isfunction(value))
        else:
            yield f"{name}.{key}", {"use": "attribute"}


def _members(cls: type) -> dict[str, Any]:
    """Includes inherited members, and the attributes that the constructors set."""
    bases = [base for base in reversed(cls.__mro__) if base.__module__ not in ("builtins", "typing")]
    members: dict[str, Any] = {}
    for base in bases:
        constructor = vars(base).get("__init__")
        steps = dis.get_instructions(constructor) if inspect.isfunction(constructor) else ()
        assigned = {step.argval for step in steps if step.opname == "STORE_ATTR"}
        members |= dict.fromkeys([*assigned, *inspect.get_annotations(base)]) | dict(vars(base))
    return members


def _function(name: str, function: Any, *, has_self: bool = False) -> Iterator[Item]:
    signature = inspect.signature(function)
    result = str(signature.return_annotation)
    if inspect.iscoroutinefunction(function) or re.match(r"Awaitable|Coroutine", result):
        yield name, {"use": "await"}
    elif inspect.isasyncgenfunction(function) or re.match(r"[\w.]*Async(Iter|Generator|ContextManager)", result):
        yield name, {"use": "async for or with"}
    else:
        yield name, {"use": "call"}
    if not name.endswith("__") or name.endswith("__call__"):  # Python itself passes the arguments of a protocol.
        yield from _parameters(name, list(signature.parameters.values())[has_self:])


def _parameters(name: str, parameters: list[inspect.Parameter]) -> Iterator[Item]:
    for position, one in enumerate(parameters):
        if one.kind is one.VAR_POSITIONAL:
            yield f"{name} *args", {"position": position}
        elif one.kind is one.VAR_KEYWORD:
            yield f"{name} **kwargs", {}
        else:
            attributes = present(
                position=None if one.kind is one.KEYWORD_ONLY else position,
                required=one.default is one.empty,
                default=None if one.default is one.empty else _default(one.default),
            )
            yield f"{name} {position if one.kind is one.POSITIONAL_ONLY else one.name}", attributes


def _default(value: object) -> str:
    """The representation of other objects can contain an address or an internal name, so it is not recorded."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return repr(value) if value is None or type(value) in (bool, int, float, str, bytes, tuple) else "..."
