"""Reads the annotations that Python evaluates on demand, without failing on names that are undefined or shadowed."""

import builtins
import inspect
import typing
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from types import FunctionType
from typing import Any


def own_annotations(owner: Any) -> dict[str, Any]:
    """Returns the annotations of a function, or those in the body of a class without the inherited ones.

    If an annotation refers to a name that is not defined, it is returned as a string.
    """
    if isinstance(owner, type):
        _hide_methods(owner)
    try:
        return get_annotations(owner)
    except NameError:
        texts = get_annotations(owner, format=Format.STRING)
        values = get_annotations(owner, format=Format.FORWARDREF)
        return {name: texts[name] if _is_unresolved(value) else value for name, value in values.items()}


def _is_unresolved(declared: Any) -> bool:
    return isinstance(declared, typing.ForwardRef) or any(map(_is_unresolved, typing.get_args(declared)))


def _hide_methods(cls: type) -> None:
    """Makes `set[str]` mean the type in every annotation of a class, even if the class has a method named `set`.

    Python looks the names of an annotation up in the finished class body, where a method would shadow the type. All
    annotations in the body find that namespace through the same closure cell, so this function replaces its contents.
    """
    for annotate in _annotate_functions(cls):
        cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or (), strict=True))
        if (body := cells.get("__classdict__")) is not None:
            outer_names = {*annotate.__globals__, *vars(builtins)}
            shadowing = {
                name for name, member in body.cell_contents.items() if name in outer_names and _is_method(member)
            }
            if shadowing:
                body.cell_contents = {name: body.cell_contents[name] for name in body.cell_contents.keys() - shadowing}


def _annotate_functions(cls: type) -> Iterator[FunctionType]:
    """Yields the functions that evaluate the annotations of a class and of its methods."""
    for owner in (cls, *filter(inspect.isfunction, vars(cls).values())):
        if isinstance(annotate := getattr(owner, "__annotate__", None), FunctionType):
            yield annotate


def _is_method(member: object) -> bool:
    """Returns True for a method, a property or another descriptor."""
    return hasattr(type(member), "__get__")
