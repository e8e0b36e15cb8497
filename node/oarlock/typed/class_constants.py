"""Detects commands that change a mutable class attribute, such as `seen: dict[str, int] = {}`.

Such an attribute looks like state, but it lives in one process and is not replicated. Each command gets a copy of the
attribute. A command that changes its copy fails. An attribute counts as a constant, and is not checked, if it has no
annotation or is annotated with `ClassVar` or `Final`.
"""

from __future__ import annotations

import copy
import re
from collections.abc import MutableMapping, MutableSequence, MutableSet
from typing import Any

_CONTAINERS = (MutableMapping, MutableSequence, MutableSet)
_CONSTANT = re.compile(r"(\w+\.)*(ClassVar|Final)\b")


def looks_like_state(declared: Any, value: object) -> bool:
    return isinstance(value, _CONTAINERS) and not _CONSTANT.match(str(declared))


def warning(owner: str, name: str) -> str:
    return (
        f"{owner}.{name} is a mutable class attribute, which is not replicated; declare it as a Table or a Value if it"
        " is state, or annotate it with Final if it is a constant"
    )


class GuardedAttribute:
    """A descriptor that gives each command its own copy of a mutable class attribute, so that changes are detected."""

    def __init__(self, name: str, value: Any) -> None:
        self.name, self.value = name, value

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None or machine._rows.legacy:
            return self.value
        private_copy = machine.__dict__[self.name] = _copy_containers(self.value)
        return private_copy

    def check(self, machine: Any) -> None:
        """Raises TypeError if the command has modified its private copy of this class attribute."""
        if self.name in machine.__dict__ and machine.__dict__[self.name] != self.value:
            raise TypeError(f"the command changed {self.name}, but {warning(type(machine).__name__, self.name)}")


def _copy_containers(value: Any) -> Any:
    """Copies nested containers.

    Other objects are not copied, because their copies might not compare equal to the originals.
    """
    if not isinstance(value, _CONTAINERS):
        return value
    private_copy = copy.copy(value)
    if not isinstance(value, MutableSet):
        for key, item in list(value.items() if isinstance(value, MutableMapping) else enumerate(value)):
            if isinstance(item, _CONTAINERS):
                private_copy[key] = _copy_containers(item)  # type: ignore[index]
    return private_copy
