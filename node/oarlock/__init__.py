"""Oarlock is a Raft consensus service, and a library that replicates a Python class (docs/machines/write.md).

The public names are imported on first use, so `import oarlock` alone does not load the server.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from oarlock.version import __version__ as __version__

if TYPE_CHECKING:
    from oarlock.codec import Removed as Removed
    from oarlock.embedded import Member as Member
    from oarlock.embedded import problem as problem
    from oarlock.errors import Error as Error
    from oarlock.errors import MachineError as MachineError
    from oarlock.errors import NotYet as NotYet
    from oarlock.errors import Rejected as Rejected
    from oarlock.typed import Index as Index
    from oarlock.typed import Machine as Machine
    from oarlock.typed import Page as Page
    from oarlock.typed import Retry as Retry
    from oarlock.typed import Table as Table
    from oarlock.typed import Value as Value
    from oarlock.typed import command as command
    from oarlock.typed import query as query

_PUBLIC = {
    "Removed": "oarlock.codec",
    **dict.fromkeys(("Error", "MachineError", "NotYet", "Rejected"), "oarlock.errors"),
    **dict.fromkeys(("Member", "problem"), "oarlock.embedded"),
    **dict.fromkeys(("Index", "Machine", "Page", "Retry", "Table", "Value", "command", "query"), "oarlock.typed"),
}

__all__ = [
    "Error",
    "Index",
    "Machine",
    "MachineError",
    "Member",
    "NotYet",
    "Page",
    "Rejected",
    "Removed",
    "Retry",
    "Table",
    "Value",
    "command",
    "problem",
    "query",
]


def __getattr__(name: str) -> Any:
    if name not in _PUBLIC:
        raise AttributeError(f"module 'oarlock' has no attribute {name!r}")
    if find_spec(_PUBLIC[name]) is None:
        raise ImportError(f"oarlock.{name} is not part of oarlock-client; install the package oarlock instead")
    value = globals()[name] = getattr(import_module(_PUBLIC[name]), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_PUBLIC})
