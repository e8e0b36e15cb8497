"""Generates the Python API reference from the signatures and docstrings of the public names.

A public class, function or method without a docstring is an error, so the page is complete.
"""

import dataclasses
import inspect
import re
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from typing import Any

from tools.generators.markdown import GENERATED, escape

import oarlock
from oarlock import client, embedded, testing, typed
from oarlock.client import aio, aio_leases, sync, sync_leases, waiting
from oarlock.embedded import calls, events, member, threaded
from oarlock.typed import failed_timers

HEAD = """\
# Python API reference

This page is generated from the docstrings. For an introduction, see [Use the Python client](../use/python.md)
and [Write a state machine](../machines/write.md)."""

# Each section has a title, an introduction and the objects that it documents.
SECTIONS: tuple[tuple[str, str, tuple[Any, ...]], ...] = (
    (
        "Synchronous client",
        "Import these classes from `oarlock.client`. The methods of `Client` return the other objects.",
        (client.Client, sync.Transaction, sync_leases.Lease, sync_leases.Lock, sync_leases.Term, waiting.Waiting),
    ),
    (
        "Asynchronous client",
        "Import `AsyncClient` from `oarlock.client`. Its methods return the other objects, whose classes you import"
        " with the prefix `Async`, as in `AsyncLock`.",
        (client.AsyncClient, aio.Transaction, aio_leases.Lease, aio_leases.Lock, aio_leases.Term, waiting.AsyncWaiting),
    ),
    (
        "Results and utilities",
        "Import these names from `oarlock.client`.",
        (
            client.Item,
            client.Listing,
            client.KeyInfo,
            client.KeyInfoListing,
            client.Change,
            client.Cancellation,
            client.uuid7,
            client.error_of,
        ),
    ),
    (
        "Exceptions",
        "Import these exceptions from `oarlock.client`.",
        (
            client.Error,
            client.Rejected,
            client.NotYet,
            oarlock.MachineError,
            client.Conflict,
            client.Held,
            client.Lost,
            client.Compacted,
            client.Canceled,
            client.BulkError,
        ),
    ),
    (
        "State machines",
        "Import these names from `oarlock.typed`. All except `Context` are also available from `oarlock`. The"
        " annotation `oarlock.Removed` [removes a field](../machines/upgrade.md#remove-a-field).",
        (typed.Machine, typed.Table, typed.Value, typed.Index, typed.Page, typed.command, typed.query, typed.Context),
    ),
    (
        "Embedded members",
        "Import `Member`, `Peer` and `problem` from `oarlock.embedded`. A `Member` returns the other objects.",
        (embedded.Member, embedded.Peer, embedded.problem, member.Once, member.Waiting, calls.StateView),
    ),
    (
        "Embedded members in synchronous programs",
        "`Member.in_thread` returns a `ThreadedMember`. For type annotations, import it from `oarlock.embedded`.",
        (embedded.ThreadedMember, threaded.ThreadedOnce, threaded.ThreadedWaiting),
    ),
    (
        "Timers",
        "Import `Retry` from `oarlock`, and the other classes from `oarlock.typed.failed_timers`.",
        (typed.Retry, failed_timers.FailedTimer, failed_timers.FailedTimers, failed_timers.AsyncFailedTimers),
    ),
    ("Member events", "Import these classes from `oarlock.embedded.events`.", events.Event.__args__),
    (
        "Testing",
        "Import `LocalMember`, `isolated` and `LocalStore` from `oarlock.testing`.",
        (testing.LocalMember, testing.LocalWaiting, testing.isolated, testing.LocalStore),
    ),
)
# Users call the constructors of these classes, and those of records and exceptions.
CONSTRUCTED = (client.Client, client.AsyncClient, embedded.Member, testing.LocalMember, typed.Value, typed.Index)
_SIGNATURE_WIDTH = 100
INTERNAL = {"run", "draft"}  # Only the clients' own locks, leases and transactions use these members.


def render() -> str:
    parts = [GENERATED, HEAD]
    for title, introduction, objects in SECTIONS:
        parts += [f"## {title}", introduction]
        for documented in objects:
            parts += _entry(documented, objects)
    return "\n\n".join(parts) + "\n"


def _entry(documented: Any, section: tuple[Any, ...]) -> Iterator[str]:
    name = documented.__name__
    yield f"### {name}"
    if not inspect.isclass(documented):
        yield from (_code(_signature(name, documented)), _docstring(documented, name))
        return
    yield from (_code(_declaration(documented)), _docstring(documented, name))
    for attribute, value in _members(documented, section).items():
        function = value.fget if isinstance(value, property) else value
        yield f"#### {name}.{attribute}"
        if isinstance(value, property):
            yield _code(f"{attribute}: {_annotations(function)['return']}")
        else:
            yield _code(_signature(attribute, function))
        yield _docstring(function, f"{name}.{attribute}")


def _members(cls: type, section: tuple[Any, ...]) -> dict[str, Any]:
    """Returns the public methods and properties of a class, without those of a base class that has its own entry."""
    inherited = {base for parent in cls.__mro__[1:] if parent in section for base in parent.__mro__}
    bases = [base for base in cls.__mro__ if base.__module__.startswith("oarlock") and base not in inherited]
    found: dict[str, Any] = {}
    for base in bases:
        for name, value in vars(base).items():
            public = not name.startswith("_") and name not in INTERNAL
            if public and (inspect.isfunction(value) or isinstance(value, property)):
                found.setdefault(name, value)
    return found


def _declaration(cls: type) -> str:
    """Returns the fields of a record, the base of an exception, or else the signature of a public constructor."""
    if dataclasses.is_dataclass(cls) or issubclass(cls, tuple):
        fields = (f"    {name}: {kind}" for name, kind in _annotations(cls).items())
        return "\n".join((f"class {cls.__name__}:", *fields))
    if issubclass(cls, Exception):
        return f"class {cls.__name__}({cls.__bases__[0].__name__})"
    if cls in CONSTRUCTED:
        return _signature(cls.__name__, cls.__init__).replace("def ", "class ", 1).removesuffix(" -> None")
    return f"class {cls.__name__}"


def _annotations(owner: Any) -> dict[str, str]:
    return get_annotations(owner, format=Format.STRING)


class _Source(str):
    """An annotation, which is shown as it was written and without quotes."""

    __repr__ = str.__str__


def _signature(name: str, function: Any) -> str:
    signature = inspect.signature(function, annotation_format=Format.STRING)
    parameters = [
        parameter.replace(annotation=_Source(parameter.annotation))
        for parameter in signature.parameters.values()
        if parameter.name != "self"
    ]
    pieces = [str(parameter) for parameter in parameters]
    kinds = [parameter.kind for parameter in parameters]
    if inspect.Parameter.KEYWORD_ONLY in kinds and inspect.Parameter.VAR_POSITIONAL not in kinds:
        pieces.insert(kinds.index(inspect.Parameter.KEYWORD_ONLY), "*")
    if positional := kinds.count(inspect.Parameter.POSITIONAL_ONLY):
        pieces.insert(positional, "/")
    start = f"{'async def' if inspect.iscoroutinefunction(function) else 'def'} {name}("
    end = f") -> {signature.return_annotation}"
    line = start + ", ".join(pieces) + end
    return line if len(line) <= _SIGNATURE_WIDTH else "\n".join((start, *(f"    {piece}," for piece in pieces), end))


def _docstring(documented: Any, name: str) -> str:
    """Converts a docstring to Markdown. Indented paragraphs are examples."""
    text = inspect.cleandoc(documented.__doc__ or "")
    if not text or text.startswith(f"{name}("):  # Records without a docstring get their signature as one.
        raise ValueError(f"{name} is public, and needs a docstring")
    parts = re.split(r"(?<=\n\n)((?:    .*(?:\n+|\Z))+)", text)
    parts[::2] = [escape(part.strip()) for part in parts[::2]]
    parts[1::2] = [_code(inspect.cleandoc(f"\n{part}")) for part in parts[1::2]]
    return "\n\n".join(part for part in parts if part)


def _code(text: str) -> str:
    return f"```python\n{text}\n```"
