"""Restores a snapshot file into a real etcd, with the tools of that version of etcd, and reads its data."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.etcd import etcd_3_5, real_etcd
from tests.etcd.suites import programs
from tests.support.etcd_client import EtcdClient
from tools.programs import go_build

from oarlock.kv import KeyValue
from oarlock.kv.leases.lease_ids import unsigned

ALL_KEYS = {"key": b"\0", "range_end": b"\0"}
VERSIONS = ("3.4", *(pytest.param(version, marks=pytest.mark.long) for version in ("3.5", "3.6")), "3.7")


def run(*command: str | Path) -> str:
    done = subprocess.run(command, env={"ETCDCTL_API": "3"}, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _build_3_6(name: str) -> str:
    return str(go_build.program(f"etcd-3.6-{name}", Path(__file__).parent / "etcd_3_6", f"go.etcd.io/etcd/{name}/v3"))


def server_program(version: str) -> tuple[str, ...]:
    """Returns the `program` for `real_etcd.running`. etcd 3.4 comes from Debian's package etcd-server."""
    if version == "3.5":
        return (etcd_3_5.program("etcd"),)
    if version == "3.6":
        return (_build_3_6("server"),)
    return ("/usr/bin/etcd",) if version == "3.4" else ()


def etcdctl(version: str) -> str | Path:
    if version == "3.5":
        return etcd_3_5.program("etcdctl")
    return "/usr/bin/etcdctl" if version == "3.4" else programs.etcdctl()


def _snapshot_tool(version: str) -> str | Path:
    if version == "3.5":
        return etcd_3_5.program("etcdutl")
    if version == "3.6":
        return _build_3_6("etcdutl")
    return etcdctl(version) if version == "3.4" else programs.etcdutl()


def status(version: str, file: Path) -> dict[str, Any]:
    """Returns the result of `snapshot status`, which also runs bbolt's consistency check."""
    return json.loads(run(_snapshot_tool(version), "snapshot", "status", file, "--write-out=json"))


@contextlib.contextmanager
def restored(version: str, file: Path, directory: Path, *flags: str) -> Iterator[EtcdClient]:
    """Yields a client of the restored etcd. `flags` are those of `snapshot restore`."""
    run(_snapshot_tool(version), "snapshot", "restore", file, f"--data-dir={directory / 'data'}", *flags)
    with real_etcd.running(directory, program=server_program(version)) as server, EtcdClient(server.url) as client:
        yield client


def item_of(kv: Any) -> KeyValue:
    return KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, unsigned(kv.lease))


def keys_at(client: EtcdClient, revision: int = 0) -> tuple[KeyValue, ...]:
    return tuple(map(item_of, client.call("Range", **ALL_KEYS, revision=revision).kvs))


def events_until_next_write(client: EtcdClient, start: int) -> list[KeyValue]:
    """Returns the events from revision `start` on. The last event is a put that this function makes."""
    client.call("Put", key=b"next write")
    watch, events = client.stream("Watch"), []
    watch.send(create_request={**ALL_KEYS, "start_revision": start})
    while not events or events[-1].key != b"next write":
        response = watch.receive()
        assert not response.canceled, response
        events += [item_of(event.kv) for event in response.events]
    watch.cancel()
    return events


def check_maintenance(client: EtcdClient) -> None:
    before = keys_at(client)
    client.call("Compact", revision=client.call("Status").header.revision, physical=True)
    client.call("Defragment")
    assert keys_at(client) == before
