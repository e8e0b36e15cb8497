"""This version and earlier releases can each use a state file that the other has swept (safety rule 34)."""

import subprocess
from pathlib import Path

from tests.support import releases
from tests.support.state_machine_driver import Driver

from oarlock.kv import KvMachine, encode_compact, encode_delete, encode_put, get
from oarlock.kv.metadata import REVISIONS
from oarlock.kv.reads import history

SWEEP_WITH_THE_RELEASE = """
import pathlib, sys
from oarlock.kv import KvMachine
from oarlock.machine import Environment
environment = Environment.open(pathlib.Path(sys.argv[1]), KvMachine())
while environment.maintain(1.0, lambda: 0.0):
    pass
print(environment.state_hash)
environment.close()
"""


def history_of(driver: Driver) -> tuple[int, int]:
    """Sweeps, and returns the first revision that can be watched and the number of stored versions."""
    driver.maintain()
    with driver.environment.reader() as trees:
        return history.compact_revision(trees), trees.txn.stat(trees.named[REVISIONS])["entries"]


def test_this_version_and_release_0_2_continue_each_others_sweep(tmp_path: Path) -> None:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    driver.commands(encode_put(b"a", b"1"), encode_put(b"b", b"1"), encode_delete(b"b"), encode_compact(3))
    assert history_of(driver) == (3, 2)
    state_hash = driver.environment.state_hash
    driver.close()

    command = [*releases.python("c3a9aec", tmp_path / "release"), "-c", SWEEP_WITH_THE_RELEASE, driver.path]
    assert subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip() == state_hash

    driver.reopen()
    assert history_of(driver) == (4, 1)
    with driver.environment.reader() as trees:
        assert get(trees, b"a", 3) is not None
    driver.commands(encode_delete(b"a"), encode_compact(4))
    assert history_of(driver) == (4, 1)
    driver.close()


def test_release_0_3_opens_a_state_until_it_has_checked_records(tmp_path: Path) -> None:
    """Rule 50 (record checks). Afterward, the release reports a newer state, and not damage."""
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(4)
    driver.commands(encode_put(b"a", bytes(9000)), encode_put(b"a", bytes(9001)), encode_compact(2))
    state_hash = driver.environment.state_hash
    driver.close()
    command = [*releases.python("1fb3915a", tmp_path / "release"), "-c", SWEEP_WITH_THE_RELEASE, driver.path]
    assert subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip() == state_hash

    driver.reopen()
    driver.version(5)
    driver.close()
    assert (
        "NewerState: the state has format 2"
        in subprocess.run(command, check=False, capture_output=True, text=True).stderr
    )
