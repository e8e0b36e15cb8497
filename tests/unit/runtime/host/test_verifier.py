"""Tests the verification of state files, and the trace of a fatal signal (rule 51, damage never spreads)."""

import asyncio
import os
import random
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from oarlock.base import child_process
from oarlock.kv import KvMachine
from oarlock.machine.environment import Environment
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.runtime.host import verifier
from oarlock.storage.integrity_record import NAME, IntegrityRecord, read_record, write_record


@pytest.fixture
def copy(tmp_path, monkeypatch):
    monkeypatch.setattr(verifier, "IN_THREAD_BYTES", 0)
    with closing(Environment.open(tmp_path / "state", KvMachine())) as environment:
        environment.copy_to(tmp_path / "copy")
    return tmp_path / "copy"


@pytest.fixture
def children(monkeypatch):
    started, start = asyncio.Queue(), child_process.start

    def start_and_stop(*arguments, **options):
        child = start(*arguments, **options)
        child.send_signal(signal.SIGSTOP)
        started.put_nowait(child)
        return child

    monkeypatch.setattr(child_process, "start", start_and_stop)
    return started


def verify(path):
    return asyncio.create_task(verifier.verify_file(Check(os.fsencode(path)), KvMachine(), True))


async def test_child_distinguishes_intact_and_damaged_files(copy, monkeypatch) -> None:
    monkeypatch.delattr(verifier, "verify_in_thread")
    assert (await verify(copy)).kind == "intact"
    copy.write_bytes(copy.read_bytes().replace(b"position", b"positiom"))
    assert (await verify(copy)).kind == "damaged"


async def test_killed_child_gives_no_verdict(copy, children) -> None:
    task = verify(copy)
    (await children.get()).kill()
    with pytest.raises(OSError, match="killed by signal 9"):
        await task


async def test_cancellation_ends_the_child(copy, children) -> None:
    task, child = verify(copy), await children.get()
    task.cancel()
    await asyncio.wait([task])
    assert child.returncode == -signal.SIGKILL


@pytest.mark.parametrize(
    "change", [(sys, "executable", "/usr/bin/uwsgi"), (verifier, "CHILD_MODULE", "oarlock.absent")]
)
async def test_thread_verifies_if_the_host_cannot_run_the_child(copy, monkeypatch, change) -> None:
    monkeypatch.setattr(*change)
    assert (await verify(copy)).kind == "intact"


def test_page_check_of_an_open_file_raises_no_false_alarm_under_writes(tmp_path) -> None:
    rng = random.Random(1)

    def write() -> None:
        with environment.write_offline() as (_, (txn, named)):
            for _ in range(rng.choice((1, 20, 300))):
                key = b"%d" % rng.randrange(500)
                if not txn.delete(key, db=named["keys"]):
                    txn.put(key, bytes(rng.choice((10, 900, 30_000))), db=named["keys"])

    with closing(Environment.open(tmp_path / "state", KvMachine())) as environment:
        for number in range(60):
            write()
            with environment.thread_reader():
                check = Check(os.fsencode(environment.path), environment.first_pages(), False, number % 4 == 0)
                for _ in range(rng.randrange(5)):
                    write()
                assert run_check(check, KvMachine()).why == ""


@pytest.mark.slow
def test_fatal_signal_is_found_at_the_next_start(tmp_path) -> None:
    write_record(tmp_path, record := IntegrityRecord("state-1.mdb"))
    program = (
        "import os, sys\nfrom oarlock.base import system\n"
        "from oarlock.runtime.host.injected_dependencies import trace_faults\n"
        "system.disable_core_dumps()\nwith trace_faults(sys.argv[1]): os.abort()"
    )
    variables = {**os.environ, "PYTHONFAULTHANDLER": "", "PYTHONDEVMODE": ""}
    assert subprocess.run([sys.executable, "-c", program, tmp_path / NAME], env=variables, check=False).returncode < 0
    assert "Aborted" in read_record(tmp_path / record.file)[1]
    write_record(tmp_path, record)
    assert read_record(tmp_path / record.file) == (record, "")
