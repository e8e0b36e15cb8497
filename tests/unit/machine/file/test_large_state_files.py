"""Copies, sweeps and applies to a state that may not be in memory (safety rules 24 and 25)."""

import contextlib
import itertools
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.support.state_machine_driver import Driver, TickingClock, never
from tests.support.waiting import wait_until

from oarlock import kv
from oarlock.base import system
from oarlock.cluster.versions import LATEST_VERSION
from oarlock.kv import compaction
from oarlock.kv.commands import Operator, RangeCompare, RangePut, RangeTxn, Target, encode, encode_compact
from oarlock.machine import MaintenanceLimits, interruption
from oarlock.machine.errors import StateDamaged
from oarlock.machine.file import compact_copy, read_ahead
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.machine.interruption import ReadInterrupted

PAGES = 200


@pytest.fixture
def driver(tmp_path, monkeypatch):
    monkeypatch.setattr(read_ahead, "SMALL_FILE_BYTES", 0)
    with contextlib.closing(Driver(tmp_path / "state", kv.KvMachine())) as driver:
        driver.version(LATEST_VERSION)
        driver.command(kv.encode_put(b"a", bytes(PAGES * 4096)))
        yield driver


def verdict_of(path):
    return run_check(Check(bytes(path)), kv.KvMachine())


def test_live_state_has_no_read_ahead(driver):
    assert not driver.environment._env.flags()["readahead"]


def test_child_copies_one_consistent_state_while_its_pages_are_freed(driver, tmp_path, monkeypatch):
    monkeypatch.delattr(compact_copy, "preload_if_small")  # The fallback must not run.
    keys = [b"%d" % number for number in range(6)]  # Their values exceed the buffers of LMDB's copy.
    driver.commands(*(kv.encode_put(key, bytes(PAGES * 4096)) for key in keys))
    expected, (source, target) = driver.environment.state_hash, os.pipe()
    with ThreadPoolExecutor(1) as thread, open(source, "rb") as pipe:
        copying = thread.submit(compact_copy.write_compact_copy, driver.environment._env, target)
        copying.add_done_callback(lambda _: os.close(target))
        start = pipe.read(1)
        for key in keys[::-1]:
            driver.command(encode_compact(driver.command(kv.encode_put(key, key * PAGES * 4096)).revision))
            driver.maintain()
        (tmp_path / "copy").write_bytes(start + pipe.read())
    assert copying.exception() is None
    assert verdict_of(tmp_path / "copy").state_hash == expected


def test_child_reports_a_failed_write(driver):
    source, target = os.pipe()
    os.close(source)
    with open(target, "wb"), pytest.raises(BrokenPipeError):
        compact_copy.write_compact_copy(driver.environment._env, target)


@pytest.mark.parametrize(("name", "error"), [("SIGBUS", StateDamaged), ("SIGKILL", OSError)])
def test_only_a_crash_of_the_child_counts_as_damage(driver, tmp_path, monkeypatch, name, error):
    program = "import resource as r, signal as s; r.setrlimit(r.RLIMIT_CORE, (0, 0)); print('copying', flush=True)"
    (tmp_path / "crashing_copy.py").write_text(f"{program}; s.raise_signal(s.{name})")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(compact_copy, "__name__", "crashing_copy")
    with pytest.raises(error):
        driver.environment.copy_to(tmp_path / "copy")


def test_program_without_an_interpreter_copies_in_its_own_process(driver, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    driver.environment.copy_to(tmp_path / "copy")
    assert verdict_of(tmp_path / "copy").state_hash == driver.environment.state_hash


def test_read_ahead_is_off_while_a_pass_exceeds_its_allowance(driver, monkeypatch):
    size, transferred, switches = driver.path.stat().st_size, [7, 7], []
    monkeypatch.setattr(system, "transferred_bytes", lambda: tuple(transferred))
    monkeypatch.setattr(system, "set_read_ahead", lambda _, enabled: switches.append(enabled))
    with read_ahead.bounded_read_ahead(driver.path, passes=2):
        transferred[0] += 2 * size + 1
        wait_until(lambda: switches == [False])
        transferred[1] += 1
        wait_until(lambda: switches == [False, True])


def test_closing_the_state_interrupts_a_thread_that_loads_pages(driver):
    started, seen = threading.Event(), []

    def read(trees):
        started.set()
        try:
            wait_until(interruption.current.check)
        except ReadInterrupted:
            seen.append(kv.get(trees, b"absent"))  # The file is still open.

    with ThreadPoolExecutor(1) as thread:
        thread.submit(driver.environment.load_pages, read)
        assert started.wait(30)
        driver.close()
        assert seen == [None]
    assert not driver.environment.load_pages(read)


def test_sweep_repeats_a_deletion_that_was_interrupted(driver):
    revision = driver.command(kv.encode_put(b"a", b"")).revision
    driver.command(encode_compact(revision))
    environment, checks = driver.environment, itertools.count()
    used = environment.page_usage().copy

    def check_faults():
        if next(checks) == 3:
            raise ReadInterrupted

    assert environment.maintain(1, never, MaintenanceLimits(check_faults=check_faults))
    assert environment.page_usage().copy >= used
    driver.maintain()
    assert environment.page_usage().copy < used // 2
    with environment.reader() as trees:
        assert compaction.has_reached(trees, revision)


@pytest.mark.parametrize(
    "txn",
    [
        RangeTxn((RangeCompare(key=b"a", end=b"", target=Target.VALUE, operator=Operator.EQ, operand=b""),), ()),
        RangeTxn((), (RangePut(b"a", b"", keep_value=True),)),
    ],
)
def test_command_that_reads_a_large_value_can_pause_between_its_pages(driver, txn):
    job, slices = driver.environment.begin([driver.batch(encode(txn))]), 1
    while not job.run(0.5, TickingClock()):
        slices += 1
    job.commit()
    assert slices >= PAGES // interruption.CHECK_STEPS
