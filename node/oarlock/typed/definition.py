"""Defines `Machine`, `@command` and `@query`, and inspects each subclass of `Machine` when it is defined.

An invalid subclass is rejected when it is defined, with an error message that states what to change.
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
    """Marks a method of a `Machine` as a command, which may change the state. Use `@command` or `@command(since=N)`.

    Every member runs each command, in log order, so a command must be deterministic. A command is atomic: if it raises
    an exception, none of its changes are applied. Raise `Rejected` to return a message and a code to the caller. Any
    other exception is logged, and reported as a `MachineError`.

    The method cannot be `async` or a generator, and cannot take `*args` or `**kwargs`. Its arguments and its result are
    validated against its type annotations, and the result must be encodable as JSON. A member does no other work while
    a command runs, so keep commands short.

    `since` is the `Machine.version` that introduced the command. Until every member runs that version, calls fail with
    the code `version_not_in_force`.
    """
    return _marked("command", function, since)


def query(function: F, /) -> F:
    """Marks a method of a `Machine` as a query, which reads the state.

    A query runs only on the member that receives it, and is not written to the log. A query may raise `Rejected`.
    Writing to a table or a value in a query raises `TypeError`. The signature of a query has the same restrictions as
    the signature of a `command`.
    """
    return typing.cast(F, _marked("query", function, 1))


def _marked(kind: str, function: Callable[..., Any] | None, since: int) -> Any:
    def mark(function: Callable[..., Any]) -> Callable[..., Any]:
        setattr(function, _MARK, MethodMark(kind, since))
        return function

    return mark if function is None else mark(function)


class Call:
    """A command or query of a class, with the codecs for its arguments and its result."""

    def __init__(self, name: str, function: Callable[..., Any], mark: MethodMark, scope: Mapping[str, Any]) -> None:
        self.name, self.function, self.since = name, function, mark.since
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise TypeError("a command or query must be a regular function, without `async` or `yield`")
        hints = typing.get_type_hints(function, localns=dict(scope), include_extras=True)
        self.signature = inspect.signature(function)
        parameters = list(self.signature.parameters.values())[1:]
        fields: list[Any] = []
        self.positional: list[str] = []
        self.by_name: list[str] = []
        for one in parameters:
            if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
                raise TypeError(f"variadic parameters such as *{one.name} are not supported; name each parameter")
            (self.by_name if one.kind is one.KEYWORD_ONLY else self.positional).append(one.name)
            field = (one.name, hints.get(one.name, Any))
            fields.append(field if one.default is one.empty else (*field, _default(one.default)))
        self.arguments = msgspec.defstruct(name, fields, kw_only=True, forbid_unknown_fields=True)
        # Unknown fields are allowed here, because a newer version of the class may have written the log entry.
        logged = msgspec.defstruct(name, fields, kw_only=True)
        self.returns = hints.get("return", Any)
        self.decode = msgspec.msgpack.Decoder(logged).decode
        self.decode_result = msgspec.msgpack.Decoder(self.returns).decode
        self.schema = schema_of(self.arguments)
        schema_of(self.returns)

    def bind(self, *arguments: Any, **named: Any) -> bytes:
        """Returns the encoded arguments. Raises TypeError if they do not match the parameters."""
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
        return value  # Unlike a factory, a plain default appears in the schema.
    return msgspec.field(default_factory=lambda: copy.deepcopy(value))


class Machine:
    """A replicated state machine. Its state consists of the tables and values that it declares.

    Subclass it, declare the state with `Table` and `Value` annotations, and mark methods with `@command` or `@query`.
    Oarlock creates a new instance for each command or read, so a subclass cannot define `__init__` or set attributes.
    Defining an invalid subclass raises `TypeError`.

    A command must produce the same result on every member. It must not use the clock, `random`, files, the network,
    global variables or the iteration order of a set. Use `self.context` for time and random numbers.
    """

    version: ClassVar[int] = 1
    """The version of the class. Increase it whenever a command, a table or a value changes; see
    docs/guides/state-machines.md."""

    context: Context
    """The time, the index and the random numbers of the current command, which are the same on every member."""

    _fields: ClassVar[dict[str, TableField | ValueField]] = {}
    _commands: ClassVar[dict[str, Call]] = {}
    _queries: ClassVar[dict[str, Call]] = {}
    _rows: Rows
    _length: Callable[[bytes], int]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        scope = sys._getframe(1).f_locals
        if "__init__" in cls.__dict__:
            raise TypeError(f"{cls.__name__}: a Machine cannot define __init__; declare its state as tables and values")
        if not isinstance(cls.version, int) or cls.version < 1:
            raise TypeError(f"{cls.__name__}.version must be a positive integer, not {cls.version!r}")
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
                raise TypeError(
                    f"{cls.__name__}.{name} needs a type annotation, such as `{name}: Value[int] = {member!r}`"
                )

    @classmethod
    def _declare(cls, name: str, declared: Any) -> None:
        origin = typing.get_origin(declared) or declared
        if origin is Table:
            if name in cls.__dict__:
                raise TypeError("a table starts empty and cannot have an initial value; remove the assignment")
            cls._fields[name] = TableField(name, declared)
        elif origin is Value:
            default = cls.__dict__.get(name)
            if not isinstance(default, Value):
                raise TypeError(f"a Value needs an initial value; write `{name}: {show(declared)} = Value(...)`")
            cls._fields[name] = ValueField(name, declared, default.default)
        else:
            return
        setattr(cls, name, cls._fields[name])

    @classmethod
    def _at(cls, rows: Rows, length: Callable[[bytes], int]) -> typing.Self:
        """Returns an instance that accesses the state through the rows of one transaction."""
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
        """Converts the state from `from_version` to the next version. Override it if a new version needs a migration.

        Every member calls this method when a higher `version` becomes active, once for each step. For example, an
        upgrade from 1 to 3 calls `migrate(1)` and then `migrate(2)`. The leader also calls the method beforehand as a
        dry run. The method is not called for a new cluster, and its return value is ignored.

        A migration must be deterministic, like a command. All steps are applied atomically. If a step raises an
        exception, the old version stays active. A long migration should `yield` periodically, so that the member
        remains responsive.
        """

    @classmethod
    def _schema(cls) -> dict[str, str]:
        """Returns the schemas of the tables, values and commands.

        The schemas must be equal on all members that run the same version of the class.
        """
        fields = {name: field.schema for name, field in cls._fields.items()}
        return fields | {name: call.schema for name, call in cls._commands.items()}


def _annotations(cls: type, scope: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the class's own annotations. String annotations are evaluated if they may declare a table or a value."""
    found = {}
    for name, declared in _own_annotations(cls).items():
        if isinstance(declared, str):
            if "Table" not in declared and "Value" not in declared:
                continue
            module = sys.modules.get(cls.__module__)
            with _naming(cls, name):  # This evaluates the program's own source, as `typing.get_type_hints` does.
                declared = eval(declared, dict(vars(module)) if module else {}, dict(scope))  # noqa: S307
        found[name] = declared
    return found


def _own_annotations(cls: type) -> dict[str, Any]:
    """Returns the class's annotations, without inherited ones. If an annotation cannot be evaluated yet, it is returned
    as text."""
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
    """Converts an error in the block to a TypeError that names the class and the attribute."""
    try:
        yield
    except (TypeError, ValueError, NameError, msgspec.ValidationError) as error:
        raise TypeError(f"{cls.__name__}.{name}: {error}") from None
