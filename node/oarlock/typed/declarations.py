"""Collects the tables, values, indexes, commands and queries of a class when it is defined.

Names are resolved by Python's normal attribute lookup, so mixins, several bases and overrides work as in any class. An
invalid class is rejected with a TypeError that names the attribute and states what to change.
"""

import functools
import inspect
import sys
import typing
from annotationlib import Format
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import msgspec

from oarlock.codec.annotations import own_annotations
from oarlock.codec.types.removal import without_mark
from oarlock.typed.calls import Call, mark_of
from oarlock.typed.indexes.index import Index, IndexField
from oarlock.typed.tables import Field, Table, TableField, Value, ValueField, format_type

Declaration = Field | Index[Any, Any] | Call


class Declarations(NamedTuple):
    fields: dict[str, Field]
    indexes: dict[str, IndexField]
    commands: dict[str, Call]
    queries: dict[str, Call]


class LegacyDeclarations(NamedTuple):
    """The subset of a class's tables, values and commands that Oarlock 0.2.0 recognized.

    That release looked only at the class itself and at its first `Machine` base. Log entries from before cluster
    version 3 are replayed with only these declarations.
    """

    fields: dict[str, Field]
    commands: dict[str, Call]

    def extended(self, own: Mapping[str, Declaration]) -> LegacyDeclarations:
        fields = {name: declaration for name, declaration in own.items() if isinstance(declaration, Field)}
        commands = {
            name: declaration
            for name, declaration in own.items()
            if isinstance(declaration, Call) and declaration.mark.kind == "command"
        }
        return LegacyDeclarations(self.fields | fields, self.commands | commands)


def own_declarations(cls: type, scope: Mapping[str, Any], *, in_mixin: bool) -> dict[str, Declaration]:
    """Returns the tables, values, indexes, commands and queries that `cls` declares itself, without inherited ones.

    `scope` has the local names that are visible where the class is defined.
    """
    declarations: dict[str, Declaration] = {}
    for name, annotation in own_annotations(cls).items():
        with _name_attribute_in_errors(cls, name):
            declared, is_removed = without_mark(_evaluate_annotation(cls, annotation, scope))
            declaration = _annotated_declaration(cls, name, declared, in_mixin=in_mixin)
            if isinstance(declaration, Field):
                declaration.is_removed = is_removed
            if declaration is not None:
                declarations[name] = declaration
    for name, member in list(vars(cls).items()):
        if (mark := mark_of(member)) is not None:
            with _name_attribute_in_errors(cls, name):
                declarations[name] = Call(name, member, mark, scope)
        elif isinstance(member, Index):
            declarations[name] = member
        elif isinstance(member, Value) and name not in declarations:
            raise TypeError(f"{cls.__name__}.{name} needs a type annotation, such as `{name}: Value[int] = {member!r}`")
    return declarations


def _annotated_declaration(cls: type, name: str, declared: Any, *, in_mixin: bool) -> Declaration | None:
    origin, initial = typing.get_origin(declared) or declared, cls.__dict__.get(name)
    if origin is Table:
        if name in cls.__dict__:
            raise TypeError("a table starts empty and cannot have an initial value; remove the assignment")
        return TableField(name, declared, in_mixin=in_mixin)
    if origin is Value:
        if not isinstance(initial, Value):
            raise TypeError(f"a Value needs an initial value; write `{name}: {format_type(declared)} = Value(...)`")
        return ValueField(name, declared, initial.default, in_mixin=in_mixin)
    return None


def resolve(cls: type, layers: Sequence[tuple[type, Mapping[str, Declaration]]]) -> Declarations:
    """Combines the declarations of a class with the inherited declarations.

    `layers` pairs each class with its own declarations. The list starts with the most distant base class and ends with
    `cls`.
    """
    declarations: dict[str, Declaration] = {}
    for base, own in layers:
        for name in [name for name in declarations if name in vars(base) and name not in own]:
            earlier, member = declarations[name], vars(base)[name]
            if isinstance(member, (Field, IndexField)):
                continue  # This descriptor was installed for an inherited declaration.
            if isinstance(earlier, Call) and inspect.isfunction(member):
                with _name_attribute_in_errors(base, name):
                    declarations[name] = _override_call(earlier, member)
            else:
                del declarations[name]
        declarations.update(own)
    fields = {name: declaration for name, declaration in declarations.items() if isinstance(declaration, Field)}
    calls = {name: declaration for name, declaration in declarations.items() if isinstance(declaration, Call)}
    return Declarations(
        fields,
        {
            name: _index(cls, name, declaration, fields)
            for name, declaration in declarations.items()
            if isinstance(declaration, Index)
        },
        {name: declaration for name, declaration in calls.items() if declaration.mark.kind == "command"},
        {name: declaration for name, declaration in calls.items() if declaration.mark.kind == "query"},
    )


def _override_call(inherited: Call, function: Callable[..., Any]) -> Call:
    """Returns the `Call` for a method that overrides a command or query but has no decorator of its own.

    If the method has no annotations, or takes `*args` or `**kwargs`, it keeps the inherited signature.
    """
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    is_variadic = any(parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD) for parameter in parameters)
    is_regular = not inspect.iscoroutinefunction(function) and not inspect.isgeneratorfunction(function)
    if is_regular and (is_variadic or all(parameter.annotation is parameter.empty for parameter in parameters)):

        @functools.wraps(inherited.function)
        def forward(*arguments: Any, **named: Any) -> Any:
            return function(*arguments, **named)

        return Call(inherited.name, forward, inherited.mark, inherited.scope)
    return Call(inherited.name, function, inherited.mark, inherited.scope)


def _index(cls: type, name: str, declared: Index[Any, Any], fields: Mapping[str, Field]) -> IndexField:
    table = fields.get(declared._table)
    if not isinstance(table, TableField):
        tables = ", ".join(sorted(field.name for field in fields.values() if isinstance(field, TableField))) or "none"
        raise TypeError(
            f"{cls.__name__}.{name}: there is no table {declared._table!r} to index; the tables are: {tables}"
        )
    return IndexField(name, declared, table)


@contextmanager
def _name_attribute_in_errors(cls: type, name: str) -> Iterator[None]:
    """Converts an error in the block to a TypeError that names the class and the attribute."""
    try:
        yield
    except (TypeError, ValueError, NameError, msgspec.ValidationError) as error:
        raise TypeError(f"{cls.__name__}.{name}: {error}") from None


def _evaluate_annotation(cls: type, declared: Any, scope: Mapping[str, Any]) -> Any:
    """Evaluates a string annotation of `cls` if it contains "Table" or "Value".

    Returns any other annotation unchanged.
    """
    if not isinstance(declared, str) or ("Table" not in declared and "Value" not in declared):
        return declared
    module = sys.modules.get(cls.__module__)
    # This evaluates the program's own source, as `typing.get_type_hints` does.
    return eval(declared, dict(vars(module)) if module else {}, dict(scope))  # noqa: S307
