"""After any history of large and small values, a backup is verified and restores to the same content.

The commands of a batch share one LMDB transaction, as they do on a follower. kv/test_restored_store.py covers leases,
locks and compaction.
"""

import random
import struct
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.support.backup_files import intact_backup
from tests.support.legacy_member import LegacyMember
from tests.support.old_entries import legacy_call
from tests.support.state_machine_driver import Driver

from oarlock import Machine, Table, command
from oarlock.cli.backup_check import check_backup
from oarlock.kv import KvMachine, encode_delete, encode_put, list_page
from oarlock.machine.integrity import page_check
from oarlock.machine.integrity.verify import CHECK_ERRORS, Verdict, inspect
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration
from oarlock.typed import TypedMachine
from oarlock.typed.call_encoding import call_of

History = list[list[tuple[str, int]]]  # batches of a name and the size of its new value; the size 0 deletes it
sizes = st.sampled_from([0, 4, 2000, 4072, 4073, 10_000, 70_000]) | st.integers(0, 20_000)
batches = st.lists(st.tuples(st.sampled_from("abc"), sizes), min_size=1, max_size=8)
histories = st.lists(batches, min_size=1, max_size=5)
seeded = settings(max_examples=40, derandomize=True, deadline=None)


class Notes(Machine):
    notes: Table[str, str]

    @command
    def write(self, name: str, size: int) -> None:
        if size:
            self.notes[name] = name[0] * size
        elif name in self.notes:
            del self.notes[name]


def content_after(history: History) -> dict[str, str]:
    last = {name: size for batch in history for name, size in batch}
    return {name: name[0] * size for name, size in last.items() if size}


def restored_copy(driver: Driver) -> Driver:
    path = driver.path.with_name(driver.path.name + ".backup")
    driver.environment.copy_to(path)
    assert check_backup(path) == Verdict("intact")
    restore(path, driver.machine, Configuration(), wall_seconds=1.8e9)
    return Driver(path, driver.machine)


@seeded
@given(histories)
@example([[(str(row), size) for row in range(210) for size in (20_000, 4)]])  # The verifier stops at 200 findings.
def test_backup_of_a_custom_machine_restores_the_same_rows(history: History) -> None:
    def apply(driver: Driver) -> None:
        for batch in history:
            driver.commands(*(legacy_call(call_of(Notes, Notes.write), write, {}) for write in batch))

    with LegacyMember(Notes) as member:
        apply(member.driver)
        with closing(restored_copy(member.driver)) as new:
            with new.environment.reader() as trees:
                assert dict(TypedMachine(Notes).view(trees, new.time_ms).notes) == content_after(history)
            apply(new)
            restored_copy(new).close()
        assert check_backup(new.path) == Verdict("intact"), "a quorum recovery checks a file with free pages"


@seeded
@given(histories)
def test_backup_of_the_store_restores_the_same_values(history: History) -> None:
    with tempfile.TemporaryDirectory() as directory, closing(Driver(Path(directory, "state"), KvMachine())) as driver:
        for batch in history:
            writes = [(name.encode(), size) for name, size in batch]
            driver.commands(*(encode_put(key, key * size) if size else encode_delete(key) for key, size in writes))
        with closing(restored_copy(driver)) as new, new.environment.reader() as trees:
            assert {item.key.decode(): item.value.decode() for item in list_page(trees).items} == content_after(history)


@pytest.mark.parametrize("change", [-1, 1, 1 << 60])
def test_extent_with_a_wrong_number_of_pages_is_still_damage(tmp_path: Path, change: int) -> None:
    data = bytearray(intact_backup())
    (page_bytes,) = struct.unpack_from("=I", data, 48)
    first = data.index(b"balance=") // page_bytes
    (pages,) = struct.unpack_from("=I", data, first * page_bytes + 20)
    (at,) = [at for at in range(0, len(data) - 22, 2) if struct.unpack_from("=Q8xQ", data, at) == (first, pages)]
    struct.pack_into("=Q", data, at + 16, pages + change)
    (tmp_path / "backup").write_bytes(data)
    assert check_backup(tmp_path / "backup").kind == "damaged"


@pytest.mark.parametrize("version", [2, 5])
def test_backup_counts_as_verified_only_if_a_restore_accepts_it(tmp_path: Path, version: int) -> None:
    """The check of a new backup reads the values in file order, whereas a restore hashes them in key order."""
    path, rng, rejected = tmp_path / "backup", random.Random(version), 0
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(version)
        driver.commands(*(encode_put(b"%d" % (number % 9), b"value") for number in range(14)), encode_delete(b"3"))
        driver.environment.copy_to(path)
    intact = path.read_bytes()
    for offset in rng.sample([offset for offset, byte in enumerate(intact) if byte], 150):
        path.write_bytes(intact[:offset] + bytes([intact[offset] ^ 1 << rng.randrange(8)]) + intact[offset + 1 :])
        try:
            inspect(path, KvMachine())
        except CHECK_ERRORS:
            rejected += 1
            assert check_backup(path).kind != "intact", offset
    assert rejected > 75


def test_fast_check_of_an_overflow_page_finds_what_the_verifier_finds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Flips bits in a node that refers to an overflow page, and in that page's header."""
    path = tmp_path / "backup"
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(5)
        driver.commands(*(encode_put(key, key * 3500) for key in (b"a", b"b", b"c")))
        driver.environment.copy_to(path)
    intact = path.read_bytes()
    (page_bytes,) = struct.unpack_from("=I", intact, 48)
    if page_bytes > 4096:
        pytest.skip("values of this size have no overflow page on this host")
    page = intact.index(b"b" * 3500) // page_bytes
    (extent,) = [at for at in range(0, len(intact) - 22, 2) if struct.unpack_from("=Q8xQ", intact, at) == (page, 1)]
    found = 0
    for offset in (*range(extent - 20, extent + 24), *range(page * page_bytes, page * page_bytes + 24)):
        for mask in (1, 2, 16):
            path.write_bytes(intact[:offset] + bytes([intact[offset] ^ mask]) + intact[offset + 1 :])
            problems = page_check.page_problems(path)
            with monkeypatch.context() as patch:
                patch.setattr(page_check._PageVerifier, "_accept_extent", lambda *_: False)
                assert problems == page_check.page_problems(path), (offset, mask)
            found += bool(problems)
    assert found > 100
