"""The page check finds every change to the layout of a page. See safety rule 51 (damage never spreads)."""

from contextlib import closing
from mmap import PAGESIZE
from pathlib import Path

import lmdb
import pytest
from tests.support.disk.bad_sectors import BadSectors
from tests.support.disk.page_damage import FLAGS, NODE_HEADER, POINTERS, nodes_of, pages_of
from tests.support.record_damage import flipped
from tests.support.state_machine_driver import Driver

from oarlock.kv import KvMachine, encode_put
from oarlock.machine import StateDamaged
from oarlock.machine.environment import Environment
from oarlock.machine.integrity.page_check import page_problems
from oarlock.machine.integrity.verify import Check, run_check


@pytest.mark.parametrize("kind", ["branch", "leaf"])
def test_every_flip_in_the_header_of_a_page_or_the_size_of_a_node_is_found(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "state"
    with closing(Driver(path, KvMachine())) as driver:
        driver.commands(*(encode_put(b"%0200d" % number, b"") for number in range(20)))
    intact = path.read_bytes()
    assert page_problems(path, b"") == []
    page = next(page.number for page in pages_of(intact) if page[:2] == ("keys", kind))
    node = nodes_of(intact, page)[1].start
    header = range(page * PAGESIZE + FLAGS, page * PAGESIZE + POINTERS + 4)
    for offset in (*header, *range(node, node + 4), node + NODE_HEADER - 2, node + NODE_HEADER - 1):
        for bit in range(8 * offset, 8 * offset + 8):
            path.write_bytes(flipped(intact, bit))
            assert page_problems(path, b""), (offset % PAGESIZE, bit % 8)


def test_empty_tree_with_a_different_order_is_found(tmp_path: Path) -> None:
    path = tmp_path / "state"
    with lmdb.open(str(path), subdir=False, max_dbs=1, lib_version=1) as env:
        env.open_db(b"keys", reverse_key=True)
    assert "has the flags 0x2" in page_problems(path, b"")[0]


def test_meta_page_of_an_earlier_transaction_is_not_offered_for_a_check(tmp_path: Path) -> None:
    """Only the transaction number in the outdated page is current, so the pages that it names are consistent."""
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.noop()
        driver.noop()
        older, newer = (page.number * PAGESIZE for page in list(pages_of(driver.path.read_bytes()))[:2])
        assert page_problems(driver.path, driver.environment.first_pages()) == []
        with driver.path.open("r+b") as file:
            trees = file.read(2 * PAGESIZE)[older + 48 : older + 152]
            file.seek(newer + 48)
            file.write(trees)
        with pytest.raises(StateDamaged, match="its applied index is 1 instead of 2"):
            driver.environment.first_pages()


def test_every_unreadable_page_is_damage_and_is_fenced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A value without checksums has one extent, whose later pages have no header."""
    sectors, machine, path = BadSectors(monkeypatch), KvMachine(), tmp_path / "copy.mdb"
    with closing(Environment.open(tmp_path / "state.mdb", machine)) as state:
        with state.write_offline() as (_, trees):
            trees.txn.put(b"key", bytes(3 * PAGESIZE), db=trees.named["revisions"])
        state.copy_to(path)
    data = path.read_bytes()
    checks = Check(bytes(path), b"", records=False), Check(bytes(path), data[: 2 * PAGESIZE], locates=True)
    assert [run_check(check, machine).kind for check in checks] == ["intact"] * 2
    for offset in range(0, len(data), PAGESIZE):
        sectors.clear()
        sectors.add(path, offset)
        found, located = (run_check(check, machine) for check in checks)
        assert (found.kind, found.why) == ("damaged", f"the disk cannot read the block at byte {offset} of copy.mdb")
        assert located.fence.has_unreadable_block
        assert located.fence.is_total or "revisions" in located.fence.ranges
    sectors.is_volume_down = lambda: True
    assert [run_check(check, machine).kind for check in checks] == ["unchecked"] * 2
