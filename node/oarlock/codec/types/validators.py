"""Validates arguments against the `Annotated` metadata of pydantic and `annotated_types`. Stored rows are not checked.

This module is loaded only if a declared type has such metadata, so that other programs need not import pydantic.
"""

import datetime as dt
import functools
import operator
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Annotated, Any

import annotated_types
import pydantic
from pydantic.fields import FieldInfo

from oarlock.codec.node import Mismatch, Mode, Node, core_of, item_step, user_code
from oarlock.codec.types.limits import Constrained, limits_of
from oarlock.codec.types.scalars import SCALARS, Scalar
from oarlock.codec.types.unions import Union
from oarlock.codec.types.untyped import with_floats

_FUNCTIONS = (pydantic.AfterValidator, pydantic.BeforeValidator, pydantic.WrapValidator, pydantic.PlainValidator)
_SERIALIZERS = (pydantic.PlainSerializer, pydantic.WrapSerializer)
# The nodes already check types strictly, select alternatives, and decode base64.
_IGNORED = (pydantic.Strict, pydantic.Discriminator, pydantic.Tag, pydantic.FailFast, pydantic.EncodedBytes)
_MARKERS: dict[Any, type] = {
    **dict.fromkeys((pydantic.AwareDatetime, pydantic.NaiveDatetime), dt.datetime),
    **dict.fromkeys((pydantic.PastDatetime, pydantic.FutureDatetime), dt.datetime),
    **dict.fromkeys((pydantic.PastDate, pydantic.FutureDate), dt.date),
    pydantic.EmailStr: str,
}


@contextmanager
def pydantic_code() -> Iterator[None]:
    """Converts a pydantic `ValidationError` in the block to a Mismatch that describes the first invalid value.

    The message omits the value itself, because it may be a secret.
    """
    with user_code():
        try:
            yield
        except pydantic.ValidationError as error:
            first = error.errors(include_url=False, include_input=False)[0]
            raise Mismatch(first["msg"], *map(item_step, reversed(first["loc"]))) from None


def marker_node(cls: type) -> Node | None:
    """Returns the node for a pydantic class that stands for a built-in type with a constraint, such as `AwareDatetime`.

    Returns None for any other class.
    """
    return Validated(SCALARS[_MARKERS[cls]], [], cls) if cls in _MARKERS else None


def _expand_metadata(metadata: Sequence[Any]) -> Iterator[Any]:
    for annotation in metadata:
        if isinstance(annotation, FieldInfo):
            yield from _expand_metadata(annotation.metadata)
        elif isinstance(annotation, annotated_types.GroupedMetadata):
            yield from _expand_metadata(list(annotation))
        else:
            yield annotation


def _adapter(bases: list[Any], metadata: list[Any]) -> pydantic.TypeAdapter[Any]:
    """Builds a pydantic validator that checks the constraints in `metadata`.

    It tries the types in `bases` in order, and uses the first type to which pydantic can apply the constraints.
    """
    failure: Exception | None = None
    for base in bases:
        # The default engine runs in linear time, but it supports fewer patterns than Python's.
        for config in (pydantic.ConfigDict(), pydantic.ConfigDict(regex_engine="python-re")):
            try:
                return pydantic.TypeAdapter(Annotated[base, *metadata] if metadata else base, config=config)
            except Exception as error:
                failure = error
    raise TypeError(f"pydantic cannot check the constraints {metadata}: {failure}")


class Validated(Constrained):
    """A type with metadata that pydantic checks."""

    def __init__(self, inner: Node, metadata: Sequence[Any], marker: type | None = None) -> None:
        expanded = list(_expand_metadata(metadata))
        limits = {
            name: limit for annotation in expanded for name, limit in limits_of(annotation).items() if name != "tz"
        }
        texts = [
            annotation.description
            for annotation in metadata
            if isinstance(annotation, FieldInfo) and annotation.description
        ]
        super().__init__(inner, limits, {"description": texts[-1]} if texts else {})
        self.serializes = any(isinstance(annotation, _SERIALIZERS) for annotation in expanded)
        self.decodes = any(isinstance(annotation, pydantic.EncodedBytes) for annotation in expanded)
        self._marker = marker
        self._zones = [annotation.tz for annotation in expanded if isinstance(annotation, annotated_types.Timezone)]
        self._before = [annotation for annotation in expanded if isinstance(annotation, pydantic.BeforeValidator)]
        skipped = (*_IGNORED, *_SERIALIZERS, pydantic.BeforeValidator, annotated_types.Timezone)
        self._after = [
            annotation
            for annotation in expanded
            if not isinstance(annotation, skipped) and not hasattr(annotation, "union_mode")
        ]
        self._has_functions = any(isinstance(annotation, (*_FUNCTIONS, pydantic.EncodedStr)) for annotation in expanded)
        self._adapters: tuple[pydantic.TypeAdapter[Any] | None, pydantic.TypeAdapter[Any]] | None = None

    def finish(self) -> None:
        super().finish()
        self.passes, self._adapters = self.inner.passes, None

    def prepare(self) -> tuple[pydantic.TypeAdapter[Any] | None, pydantic.TypeAdapter[Any]]:
        """Returns two pydantic validators: one to run before the type check (or None), and one to run after it.

        Raises TypeError if pydantic cannot build them.
        """
        if self._adapters is None:
            core = core_of(self.inner)
            parts = [core_of(part) for part in core.alternatives] if isinstance(core, Union) else [core]
            bases: list[Any] = [self._marker or Any]
            if self._marker is None and all(isinstance(part, Scalar) for part in parts):
                bases.insert(0, functools.reduce(operator.or_, core.classes))
            self._adapters = _adapter([Any], self._before) if self._before else None, _adapter(bases, self._after)
        return self._adapters

    def read(self, data: Any, mode: Mode) -> Any:
        if not mode.constraints or (self._has_functions and not mode.validators):
            return self.inner.read(data, mode)
        before, after = self.prepare()
        if before is not None:
            with pydantic_code():
                data = before.validate_python(with_floats(data, mode) if mode.json else data)
        value = self.inner.read(data, mode)
        if value is None and not self._has_functions:
            return None
        for zone in self._zones:
            _check_zone(value, zone)
        with pydantic_code():
            return after.validate_python(value)


def _check_zone(value: Any, zone: Any) -> None:
    """Checks `annotated_types.Timezone`, which pydantic ignores."""
    with suppress(AttributeError):
        actual_zone = value.tzinfo
        if zone is None and actual_zone is not None:
            raise Mismatch("Expected a value without a time zone")
        if zone is not None and (actual_zone is None or (zone is not ... and str(actual_zone) != str(zone))):
            raise Mismatch("Expected a value with a time zone" if zone is ... else f"Expected the time zone {zone}")
