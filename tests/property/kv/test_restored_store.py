"""A backup of whatever state restores to what was in it, whole or one prefix of it (rule 35)."""

import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from tests.property.kv.support import KEYS, LEASES, batches
from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import KvMachine, encode_compact, encode_put, list_page
from oarlock.kv.commands import encode
from oarlock.kv.leases.leases import keys_of, queue_of
from oarlock.machine import Trees
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration

PREFIXES = [b"", b"a", b"a/", b"b/1"]


def seen(trees: Trees, prefix: bytes) -> list[Any]:
    """All that clients see of these keys."""
    queues = [queue_of(trees, name, 99) for name in KEYS if name.startswith(prefix)]
    leased = [[key for key in keys_of(trees, lease, 99) if key.startswith(prefix)] for lease in LEASES]
    return [list_page(trees, prefix).items, queues, leased]


@settings(max_examples=100, deadline=None)
@given(batches, st.sampled_from(PREFIXES), st.booleans())
def test_backup_of_any_state_restores_the_same_keys(run: list[list[Any]], prefix: bytes, compacted: bool) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Driver(Path(directory) / "state.mdb", KvMachine())) as driver,
    ):
        driver.version(2)
        driver.command(encode_put(prefix + b"1", b"x"))  # one at least
        for number, batch in enumerate(run):
            if number == len(run) % 3:
                driver.version(PAGED_RECORDS_SINCE)
            driver.commands(*[encode(command) for command in batch])
        driver.command(encode_put(prefix + b"1", b"y"))
        if compacted:
            driver.command(encode_compact(driver.environment.revision - 1))
            driver.environment.maintain(0.5, lambda: 0.0)
        with driver.environment.reader() as trees:
            before = seen(trees, prefix)
        path = Path(directory) / "backup"
        driver.environment.copy_to(path)
        restored = restore(path, KvMachine(), Configuration(), wall_seconds=1e9, prefix=prefix)
        with closing(Driver(path, KvMachine())) as new:
            new.maintain()
            with new.environment.reader() as trees:
                assert seen(trees, prefix) == before
                assert seen(trees, b"") == before if prefix == b"" else len(list_page(trees).items) == restored.keys
            new.environment.copy_to(path.with_name("again"))
        assert inspect(path.with_name("again"), KvMachine()).content.content_hash == restored.content_hash
