"""Runs `oarlock archive` against real members. Rule 54 (archives)."""

import json
import shutil
import time
from contextlib import ExitStack
from datetime import datetime, timedelta, timezone

import pyrage
import pytest
from tests.integration.cli import support
from tests.support.archives import archiving
from tests.support.process_cluster import OPEN_BOOTSTRAP
from tests.support.waiting import wait_until

FAST = ("--interval", "50ms")


@pytest.fixture
def member(tmp_path):
    with support.running(tmp_path, 1) as (member,):
        yield member


@pytest.fixture
def shell(tmp_path, member):
    shell = support.Shell(tmp_path, [member])
    shell.environment["OARLOCK_ARCHIVE"] = str(tmp_path / "archive")
    shell(*OPEN_BOOTSTRAP)
    wait_for_reads(shell)
    return shell


def wait_for_reads(shell):
    wait_until(lambda: shell.fails("list")[0] == 0, "the member does not serve reads")


def replace_disk(member, copy=None):
    member.kill()
    member.wipe()
    if copy:
        shutil.copytree(copy, member.directory)
    member.start()
    support.wait_for_startup(member)


def timelines(shell):
    return json.loads(shell("archive", "list", "--json"))["timelines"]


def extracted(shell, *options):
    archive = shell.environment["OARLOCK_ARCHIVE"]
    return json.loads(shell("archive", "extract", archive, f"{archive}.snapshot", "--json", *options))


def test_a_deletion_is_found_and_the_time_before_it_is_restored(tmp_path, member, shell):
    identity, backup = pyrage.x25519.Identity.generate(), str(tmp_path / "archive.snapshot")
    (tmp_path / "key").write_bytes(f"\ufeff# a comment\r\n\r\n{identity}\r\n".encode())
    options = (*FAST, "--encrypt-to", str(identity.to_public()), "--note", "a note")
    with archiving(tmp_path / "archive", tmp_path, shell.environment, *options) as archiver:
        first = archiver.catch_up()
        shell("put", "app/\x1b[2J", "a secret")
        before = datetime.now(timezone(timedelta(hours=-3))).isoformat()
        time.sleep(0.002)  # The log's times have a resolution of one millisecond.
        shell("delete", "app/\x1b[2J")
        archiver.catch_up()
        assert "oarlock_archive_gaps 0.0" in archiver.get("/metrics").text

        assert "--identity" in shell.fails("archive", "log")[1]
        (tmp_path / "wide").write_text(str(identity), "utf-16")
        _, error = shell.fails("archive", "log", "--identity", str(tmp_path / "wide"))
        assert f"{tmp_path / 'wide'} is not UTF-8" in error
        shell.environment["OARLOCK_ARCHIVE_IDENTITY"] = str(tmp_path / "key")
        revision, _, *rest = shell("archive", "log", "--deleted", "--prefix", "app/").split("\t")
        assert rest == ["(anonymous)", "delete", "app/\\x1b[2J"]
        assert extracted(shell, "--time", before)["revision"] == int(revision) - 1

        replace_disk(member)
        assert "extracted from an archive" in shell.fails(*OPEN_BOOTSTRAP, "--from", backup, "--keep-revision")[1]
        restored = json.loads(shell(*OPEN_BOOTSTRAP, "--from", backup, "--bump-revision", "1", "--json"))
        assert restored["restored"]["revision"] > int(revision)
        wait_for_reads(shell)
        assert shell("get", "app/\x1b[2J") == "a secret"

        second = archiver.catch_up()
        assert shell("diff", "app/", "--archive", str(tmp_path / "archive"), "--revision", revision).startswith(
            "delete"
        )
        shell("put", "last", "write")
        assert archiver.stop() == 0
    assert [(one["timeline"], one["note"]) for one in timelines(shell)] == [
        (s["timeline"], "a note") for s in (first, second)
    ]
    assert extracted(shell, "--latest")["keys"] == 2
    assert json.loads(shell("archive", "verify", "--json"))["bases"] == 2
    assert not list((tmp_path / "archive").rglob("*.zst"))
    assert not list(tmp_path.glob("oarlock-archive-*"))
    code, error = shell.fails("archive", "run")
    assert (code, "--end-encryption" in error, list((tmp_path / "archive").rglob("*.zst"))) == (1, True, [])
    assert shell.fails("archive", "run", "--end-encryption", *options)[0] == 2


@pytest.mark.long
def test_an_archiver_resumes_and_another_owner_changes_nothing(tmp_path, shell):
    archive = tmp_path / "archive"
    with archiving(archive, tmp_path, shell.environment, *FAST, "--owner", "prod") as archiver:
        archiver.catch_up()
        archiver.kill()
        shell("put", "during", "the outage")
        files = set(archive.rglob("*"))
        with archiving(archive, tmp_path, shell.environment, *FAST, "--owner", "copy", "--keep", "1s") as copy:
            copy.wait_for(lambda status: status["problem"] == "NotOwner")
            assert copy.stop() == 1
        assert set(archive.rglob("*")) == files
        archiver.start()
        archiver.catch_up()
    assert [(one["bases"], one["gaps"]) for one in timelines(shell)] == [(1, [])]
    assert extracted(shell, "--latest")["keys"] == 1


@pytest.mark.long
def test_a_base_is_requested_and_the_archive_is_taken_over(tmp_path, shell):
    archive = tmp_path / "archive"
    with (
        archiving(archive, tmp_path, shell.environment, *FAST, "--owner", "prod") as archiver,
        ExitStack() as stack,
    ):
        archiver.catch_up()
        shell("archive", "request-base")
        other = stack.enter_context(archiving(archive, tmp_path, shell.environment, *FAST, "--owner", "new"))
        other.wait_for(lambda status: "take-over" in status["message"])
        assert "--force" in shell.fails("archive", "take-over", "--owner", "new")[1]
        shell("archive", "take-over", "--owner", "new", "--force")
        archiver.wait_for(lambda status: status["problem"] == "NotOwner")
        other.catch_up()
    assert [(one["bases"], one["gaps"]) for one in timelines(shell)] == [(2, [])]


@pytest.mark.long
def test_a_cluster_whose_disk_was_rolled_back_gets_a_new_timeline(tmp_path, member, shell):
    member.stop()
    shutil.copytree(member.directory, tmp_path / "old-disk")
    replace_disk(member, tmp_path / "old-disk")
    with archiving(tmp_path / "archive", tmp_path, shell.environment, *FAST) as archiver:
        archiver.catch_up()
        shell("put", "lost", "write")
        name = archiver.catch_up()["timeline"]
        archiver.kill()
        replace_disk(member, tmp_path / "old-disk")
        wait_for_reads(shell)
        for key in "abc":
            shell("put", key, "value")
        archiver.start()
        assert archiver.catch_up()["timeline"] == f"{name}.2"
    assert [extracted(shell, "--latest", "--timeline", one)["keys"] for one in (name, f"{name}.2")] == [1, 3]


@pytest.mark.long
def test_retention_keeps_the_latest_point_restorable(tmp_path, shell):
    options = (*FAST, "--keep", "50ms", "--base-interval", "1s")
    with archiving(tmp_path / "archive", tmp_path, shell.environment, *options) as archiver:
        earliest = archiver.catch_up()["earliest_time"]
        shell("put", "key", "value")
        archiver.wait_for(lambda status: status["earliest_time"] > earliest)
        assert archiver.stop() == 0
    code, error = shell.fails("archive", "extract", str(tmp_path / "archive"), str(tmp_path / "f"), "--time", earliest)
    assert (code, "The nearest restorable point is" in error, (tmp_path / "f").exists()) == (1, True, False)
    assert extracted(shell, "--latest")["keys"] == 1
    shell("archive", "verify")


def test_an_extracted_point_reports_whether_it_requires_tokens(tmp_path, shell):
    with archiving(tmp_path / "archive", tmp_path, shell.environment, *FAST) as archiver:
        archiver.catch_up()
        assert extracted(shell, "--latest")["access_rights"] is False
        shell("auth", "enable")
        archiver.catch_up()
    assert extracted(shell, "--latest")["access_rights"] is True
