"""Produces the data of earlier cluster versions, which members still read but no longer write."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any
from unittest.mock import patch

from oarlock.codec import InvalidArguments
from oarlock.runtime.replica import cluster_version, replica
from oarlock.typed import TypedMachine
from oarlock.typed.calls import Call
from oarlock.typed.log_entries import CommandEntry, VersionEntry, encode


def legacy_call(call: Call, arguments: tuple[Any, ...], named: Mapping[str, Any], *, keyed: bool = False) -> bytes:
    """Encodes a call as cluster versions 1 and 2 log it. Raises TypeError if the arguments do not match."""
    signature, bound = call.signature, call.signature.bind(arguments, named)
    if signature.legacy is not None:
        return encode(CommandEntry(call.name, signature.canonical(bound), keyed))
    data = signature.encode(bound)
    with suppress(InvalidArguments):  # The encoding of release 0.2.0 is preferred if it can represent the arguments.
        if signature.decode(old := signature.canonical(bound)).items() <= bound.items():
            data = old
    return encode(CommandEntry(call.name, data, keyed))


def legacy_activation(machine: TypedMachine, version: int) -> bytes:
    """Encodes the entry that activates a class version below cluster version 3."""
    return encode(VersionEntry(version, machine.cls._legacy_schema() if version == machine.cls.version else {}))


@contextmanager
def holding_at(version: int) -> Iterator[None]:
    """Lets a new key-value store in this process hold an old cluster version, and accept writes at that version."""
    with (
        patch.object(cluster_version, "OLDEST_SERVED_VERSION", version),
        patch.object(replica, "OLDEST_SERVED_VERSION", version),
    ):
        yield
