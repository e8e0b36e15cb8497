"""Rules 34 (mixed versions) and 50 (record checks): the stored format of cluster version 5 is fixed, and is invisible.

Existing state files contain these bytes, so a different format needs a new cluster version.
"""

from contextlib import closing
from pathlib import Path

import msgspec
from tests.golden.kv.histories import run_history
from tests.golden.kv.replay import apply_entry, digest_of, new_store
from tests.support.record_damage import raw_records
from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import KvMachine, encode_delete, encode_put
from oarlock.kv.commands import Enter, GrantLease, encode
from oarlock.machine import Command
from oarlock.raft.types import Entry, EntryKind

RECORDING = Path(__file__).parent / "kv" / "records-5.txt"


def stored_records(directory: Path) -> list[str]:
    """Returns one line for each record. A long record is shortened to its start, its size and a digest."""
    with closing(Driver(directory / "state", KvMachine())) as driver:
        driver.command(encode_put(b"plain", b"1"))
        driver.version(PAGED_RECORDS_SINCE)
        driver.time_ms = 20_000
        driver.commands(
            Command(encode_put(b"split", bytes(range(256)) * 32), "key", bytes(16)), encode_delete(b"plain")
        )
        driver.commands(encode(GrantLease(1, 9000)), encode(Enter(b"lock", b"1", 1, waits=True)))
        return [
            f"{tree} {key.hex()} {data[:64].hex()}" + (f" {len(data)} {digest_of(data)}" if len(data) > 64 else "")
            for tree in sorted(driver.environment.handles.with_own)
            for key, data in raw_records(driver.environment, tree)
        ]


def test_stored_records_equal_the_recording(tmp_path: Path) -> None:
    assert stored_records(tmp_path) == RECORDING.read_text().splitlines()


def test_results_and_the_state_hash_do_not_depend_on_the_format() -> None:
    """One store applies a released history with checksums, and the other activates them only at the end."""
    first, *rest = run_history(5).log
    activation = msgspec.structs.replace(first, data=msgspec.msgpack.encode(PAGED_RECORDS_SINCE))
    last = Entry(len(rest) + 2, rest[-1].term, EntryKind.VERSION, 0, activation.data)
    with new_store() as plain, new_store() as checked:
        apply_entry(plain, first)
        apply_entry(checked, activation)
        for entry in rest:
            assert apply_entry(plain, entry).results == apply_entry(checked, entry).results
        assert apply_entry(plain, last) == apply_entry(checked, last)
        assert raw_records(plain, "keys") != raw_records(checked, "keys")
