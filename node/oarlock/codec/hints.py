"""Evaluates the annotations of classes and functions, and substitutes the arguments of generic classes."""

import inspect
import sys
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from oarlock.codec.annotations import own_annotations

UNRESOLVED: Any = object()
"""Stands in for an annotation if the client cannot resolve a name in that annotation."""

Bindings = dict[Any, Any]


def is_alias(declared: Any) -> bool:
    """Returns True for a type alias that was created with a `type` statement or with `TypeAliasType`."""
    return type(declared).__name__ == "TypeAliasType"


def substitute(declared: Any, bindings: Bindings) -> Any:
    """Replaces the type variables in a type."""
    if isinstance(declared, TypeVar):
        return bindings.get(declared, declared)
    variables = getattr(declared, "__parameters__", ())
    if not bindings or not variables or typing.get_origin(declared) is None:
        return declared
    return declared[tuple(bindings.get(variable, variable) for variable in variables)]


def evaluate(annotation: Any, namespace: Mapping[str, Any]) -> Any:
    """Resolves the strings in an annotation. Raises NameError for an undefined name."""
    holder = type("Holder", (), {"__annotations__": {"value": annotation}})
    return typing.get_type_hints(holder, {}, dict(namespace), include_extras=True)["value"]


def module_namespace(owner: Any) -> dict[str, Any]:
    """Returns the names that are in scope for the annotations of `owner`, which is a class or a type alias.

    These are the globals of the module that defines `owner`, and the type parameters of `owner`.
    """
    module = sys.modules.get(getattr(owner, "__module__", ""))
    parameters = getattr(owner, "__type_params__", ())
    return (vars(module) if module else {}) | {
        parameter.__name__: parameter for parameter in parameters if isinstance(parameters, tuple)
    }


def class_hints(cls: type, arguments: tuple[Any, ...], names: list[str]) -> dict[str, Any]:
    """Returns the types of the named fields of `cls[arguments]`. A field without an annotation has the type `Any`."""
    bindings = _bindings(cls, arguments)
    inherited = {
        variable: hint for class_bindings in reversed(bindings.values()) for variable, hint in class_bindings.items()
    }
    hints: dict[str, Any] = {}
    for owner in cls.__mro__:
        own = {name: hint for name, hint in own_annotations(owner).items() if name in names and name not in hints}
        if own:
            namespace = {owner.__name__: owner, **vars(owner), **module_namespace(owner)}
            # A TypedDict copies the annotations of its bases, which are not in its MRO.
            bound = inherited if issubclass(cls, dict) else bindings.get(owner, {})
            hints |= {name: substitute(evaluate(hint, namespace), bound) for name, hint in own.items()}
    return {name: hints.get(name, Any) for name in names}


def _bindings(cls: type, arguments: tuple[Any, ...]) -> dict[type, Bindings]:
    """Returns the concrete type of each type variable, for `cls[arguments]` and for each of its base classes."""
    by_class = {cls: dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = typing.get_origin(base) or base
        if isinstance(origin, type) and origin not in (object, typing.Generic):
            base_arguments = tuple(substitute(argument, by_class[cls]) for argument in typing.get_args(base))
            for owner, bound in _bindings(origin, base_arguments).items():
                by_class.setdefault(owner, bound)
    return by_class


def function_hints(function: Callable[..., Any], scope: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the types of a function's parameters and result. Raises NameError for an undefined name.

    If a class is defined inside a function, its annotations may use that function's local names, which are in `scope`.
    If `scope` is empty, as it is in the client, an undefined name raises no error, and its annotation becomes
    UNRESOLVED.
    """
    try:
        return typing.get_type_hints(function, localns=dict(scope), include_extras=True)
    except NameError:
        if scope:
            raise
    unwrapped = inspect.unwrap(function)
    namespace = dict(getattr(unwrapped, "__globals__", {}))
    if isinstance(unwrapped, types.FunctionType):
        namespace |= inspect.getclosurevars(unwrapped).nonlocals
    hints = {}
    for name, annotation in own_annotations(function).items():
        try:
            hints[name] = evaluate(annotation, namespace)
        except NameError:
            hints[name] = UNRESOLVED
    return hints
