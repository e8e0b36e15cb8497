"""A user's state machine as a class: `Machine`, `@command`, `@query`, and what is read off them once.

Rule of this module: a class that cannot work is refused where it is defined, in a sentence that says what to change.
"""

from __future__ import annotations

import copy
import inspect
import sys
import typing
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, ClassVar, TypeVar, overload

import msgspec

from oarlock.typed.command_context import Context
from oarlock.typed.row_buffer import Rows
from oarlock.typed.schema import schema_of
from oarlock.typed.tables import Table, TableField, Value, ValueField, show
from oarlock.typed.value_codec import is_immutable, pack

F = TypeVar("F", bound=Callable[..., Any])

_MARK = "__oarlock__"


class MethodMark(typing.NamedTuple):
    kind: str  # command or query
    since: int


@overload
def command(function: F, /) -> F: ...
@overload
def command(*, since: int = 1) -> Callable[[F], F]: ...
def command(function: Callable[..., Any] | None = None, /, *, since: int = 1) -> Any:
    """Marks a method that may change the state. `since`: the version of the class that has it first; it is refused
    until every member runs that version."""
    return _marked("command", function, since)


def query(function: F, /) -> F:
    """Marks a method that only reads the state."""
    return typing.cast(F, _marked("query", function, 1))


def _marked(kind: str, function: Callable[..., Any] | None, since: int) -> Any:
    def mark(function: Callable[..., Any]) -> Callable[..., Any]:
        setattr(function, _MARK, MethodMark(kind, since))
        return function

    return mark if function is None else mark(function)


class Call:
    """A command or query: its name, and its arguments as one value."""

    def __init__(self, name: str, function: Callable[..., Any], mark: MethodMark, scope: Mapping[str, Any]) -> None:
        self.name, self.function, self.since = name, function, mark.since
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise TypeError("it must be a plain function: no `async`, no `yield`")
        hints = typing.get_type_hints(function, localns=dict(scope), include_extras=True)
        self.signature = inspect.signature(function)
        parameters = list(self.signature.parameters.values())[1:]
        fields: list[Any] = []
        self.positional: list[str] = []
        self.by_name: list[str] = []
        for one in parameters:
            if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
                raise TypeError(f"*{one.name} has no type that a caller could see: name each parameter")
            (self.by_name if one.kind is one.KEYWORD_ONLY else self.positional).append(one.name)
            field = (one.name, hints.get(one.name, Any))
            fields.append(field if one.default is one.empty else (*field, _default(one.default)))
        self.arguments = msgspec.defstruct(name, fields, kw_only=True, forbid_unknown_fields=True)
        logged = msgspec.defstruct(name, fields, kw_only=True)  # the log may have what a newer class knows
        self.returns = hints.get("return", Any)
        self.decode = msgspec.msgpack.Decoder(logged).decode
        self.decode_result = msgspec.msgpack.Decoder(self.returns).decode
        self.schema = schema_of(self.arguments)
        schema_of(self.returns)

    def bind(self, *arguments: Any, **named: Any) -> bytes:
        """Raises TypeError for arguments that do not fit."""
        bound = self.signature.bind(None, *arguments, **named)
        given = {name: bound.arguments[name] for name in list(bound.arguments)[1:]}
        data = pack(self.arguments(**given))
        try:
            self.decode(data)
        except msgspec.ValidationError as error:
            raise TypeError(f"{self.name}: {error}") from None
        return data

    def run(self, machine: Machine, arguments: msgspec.Struct) -> Any:
        by_name = {name: getattr(arguments, name) for name in self.by_name}
        return self.function(machine, *[getattr(arguments, name) for name in self.positional], **by_name)


def _default(value: Any) -> Any:
    if is_immutable(type(value)):
        return value  # which the schema shows
    return msgspec.field(default_factory=lambda: copy.deepcopy(value))


class Machine:
    """A replicated state machine. Its state are the tables and values that it declares; its commands change them.

    An instance is the state in one transaction. Commands must come to the same result on every member: no clock, no
    random number, no file and no network, but `self.context`.
    """

    version: ClassVar[int] = 1
    """Raise it with every change of what commands do; see docs/machines.md."""

    context: Context
    _fields: ClassVar[dict[str, TableField | ValueField]] = {}
    _commands: ClassVar[dict[str, Call]] = {}
    _queries: ClassVar[dict[str, Call]] = {}
    _rows: Rows
    _length: Callable[[bytes], int]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        scope = sys._getframe(1).f_locals
        if "__init__" in cls.__dict__:
            raise TypeError(f"{cls.__name__}: a Machine has no __init__: its state are its tables and values")
        if not isinstance(cls.version, int) or cls.version < 1:
            raise TypeError(f"{cls.__name__}.version is a whole number from 1 on, not {cls.version!r}")
        cls._fields = dict(cls._fields)
        cls._commands, cls._queries = dict(cls._commands), dict(cls._queries)
        for name, declared in _annotations(cls, scope).items():
            with _naming(cls, name):
                cls._declare(name, declared)
        for name, member in list(vars(cls).items()):
            mark = getattr(member, _MARK, None)
            if isinstance(mark, MethodMark):
                calls = cls._commands if mark.kind == "command" else cls._queries
                with _naming(cls, name):
                    calls[name] = Call(name, member, mark, scope)
            elif isinstance(member, Value) and name not in cls._fields:
                raise TypeError(f"{cls.__name__}.{name} needs its type: {name}: Value[int] = {member!r}")

    @classmethod
    def _declare(cls, name: str, declared: Any) -> None:
        origin = typing.get_origin(declared) or declared
        if origin is Table:
            if name in cls.__dict__:
                raise TypeError("a table begins empty: leave out what it is set to")
            cls._fields[name] = TableField(name, declared)
        elif origin is Value:
            default = cls.__dict__.get(name)
            if not isinstance(default, Value):
                raise TypeError(f"it needs a first value: {name}: {show(declared)} = Value(...)")
            cls._fields[name] = ValueField(name, declared, default.default)
        else:
            return
        setattr(cls, name, cls._fields[name])

    @classmethod
    def _at(cls, rows: Rows, length: Callable[[bytes], int]) -> typing.Self:
        """The state in one transaction."""
        machine = object.__new__(cls)
        machine.__dict__.update(_rows=rows, _length=length)
        return machine

    def __setattr__(self, name: str, value: object) -> None:
        if name in self._fields:
            how = f"self.{name}.set(...)" if isinstance(self._fields[name], ValueField) else f"self.{name}[key] = ..."
            raise AttributeError(f"{name} cannot be replaced: change it by {how}")
        raise AttributeError(f"{type(self).__name__} has no table or value {name!r}, and nothing else is replicated")

    def __delattr__(self, name: str) -> None:
        raise AttributeError(f"{name} cannot be deleted")

    def migrate(self, from_version: int) -> Any:
        """Brings the state from one version to the next. It is called for each in turn when a newer one comes into
        force, and may `yield` now and then, where it takes long."""

    @classmethod
    def _schema(cls) -> dict[str, str]:
        """What members of one version must have in common: names and types, but not what commands do."""
        fields = {name: field.schema for name, field in cls._fields.items()}
        return fields | {name: call.schema for name, call in cls._commands.items()}


def _annotations(cls: type, scope: Mapping[str, Any]) -> dict[str, Any]:
    """Those of the class itself that are tables or values, resolved."""
    found = {}
    for name, declared in _own_annotations(cls).items():
        if isinstance(declared, str):
            if "Table" not in declared and "Value" not in declared:
                continue
            module = sys.modules.get(cls.__module__)
            with _naming(cls, name):  # The program's own source, as `typing.get_type_hints` reads it.
                declared = eval(declared, dict(vars(module)) if module else {}, dict(scope))  # noqa: S307
        found[name] = declared
    return found


def _own_annotations(cls: type) -> dict[str, Any]:
    """Returns the annotations of the class itself. One that cannot be evaluated yet is returned as its source text."""
    if sys.version_info >= (3, 14):  # Annotations are evaluated on demand, so they may use names that are undefined.
        from annotationlib import Format, get_annotations

        try:
            return get_annotations(cls)
        except NameError:
            texts = get_annotations(cls, format=Format.STRING)
            values = get_annotations(cls, format=Format.FORWARDREF)
            return {name: texts[name] if _is_unresolved(value) else value for name, value in values.items()}
    return inspect.get_annotations(cls)


def _is_unresolved(declared: Any) -> bool:
    return isinstance(declared, typing.ForwardRef) or any(map(_is_unresolved, typing.get_args(declared)))


@contextmanager
def _naming(cls: type, name: str) -> Iterator[None]:
    """What is wrong in this block says where."""
    try:
        yield
    except (TypeError, ValueError, NameError, msgspec.ValidationError) as error:
        raise TypeError(f"{cls.__name__}.{name}: {error}") from None
