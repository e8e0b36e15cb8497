"""The oracle of every test with real members: what it finds in their logs."""

import asyncio
import pathlib
import subprocess
import sys

import pytest
from tests.support.process_cluster import MemberProcess, ProcessCluster

LOGGING = """
import structlog
from oarlock.cli.process.log_setup import LogFormat, LogLevel, configure
configure(LogFormat.JSON, LogLevel.INFO, member="a")
log = structlog.get_logger()
{}
"""
CLEAN = 'log.info("leader", leader="a-1", term=3, leads=True); log.warning("low on disk space: puts are refused")'


@pytest.mark.long
@pytest.mark.parametrize(
    ("statement", "word"),
    [
        ('log.critical("fatal", why="the log could not be written")', "fatal"),
        ('try: 1 / 0\nexcept ZeroDivisionError: log.exception("a request failed")', "ZeroDivisionError"),
        ('from oarlock.raft.errors import InvariantViolated as E; log.error("stop", why=repr(E("gap")))', "gap"),
        ('raise ValueError("of the process itself")', "Traceback"),
    ],
)
def test_errors_in_member_logs_are_detected(tmp_path: pathlib.Path, statement: str, word: str) -> None:
    """In the words of the members' own logging; what is no complaint is left alone, beside it and in another log."""
    made = ProcessCluster(tmp_path)
    for name, text in (("a", f"{CLEAN}\n{statement}"), ("b", CLEAN)):
        member = made.members[name] = MemberProcess(name, tmp_path, made.token_file)
        with member.log.open("wb") as log:
            subprocess.run([sys.executable, "-c", LOGGING.format(text)], stderr=log)
        assert member.log.stat().st_size > 100, "nothing was logged"
    (complaint,) = made.complaints()
    asyncio.run(made.close())
    assert complaint.startswith("a: ")
    assert word in complaint
