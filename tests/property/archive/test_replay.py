"""A restore from an archive is exact, or it fails. Rule 54 (archives)."""

import asyncio
import re
from contextlib import closing

import msgspec
import pyrage
import pytest
from tests.property.archive.support import Recording, record_random_history
from typer.testing import CliRunner

from oarlock import Machine, Table, command
from oarlock.archive.errors import ArchiveError
from oarlock.archive.reading import replayed_state
from oarlock.archive.reading.changes import list_changes
from oarlock.archive.reading.targets import LATEST, Target
from oarlock.archive.reading.verify import verify
from oarlock.archive.writing.retention import prune
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.cli.app import build_app
from oarlock.cluster.revision_jump import MARGIN, RevisionJump
from oarlock.cluster.versions import LATEST_VERSION
from oarlock.kv import KvMachine, encode_delete, encode_put
from oarlock.kv.commands import Increment, RejectedWrite, WriteBatch, encode
from oarlock.machine import Command
from oarlock.machine.auth.tokens import IssueToken, RevokeToken, SwitchAuth, encode_change
from oarlock.machine.command import MEMBER
from oarlock.machine.errors import CannotRestore
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.permissions import Permissions
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration, Entry
from oarlock.testing import LocalMember
from oarlock.typed import TypedMachine
from oarlock.typed.replay import ReplayMachine

PUT = encode_put(b"key", b"value")


@pytest.fixture
def recording(tmp_path):
    with closing(Recording(tmp_path)) as recording:
        recording.version(LATEST_VERSION)
        recording.base()
        recording.chunk()
        yield recording


def problems(recording):
    with recording.reading() as reader:
        return verify(reader, reader.catalog, only_latest=False).problems


def changes(recording, since_ms=0):
    found = []
    with recording.reading() as reader:
        list_changes(reader, reader.catalog, since_ms, None, lambda _, change: found.append(change))
    return found


@pytest.mark.parametrize("seed", range(4))
def test_every_revision_and_time_is_restored_exactly(tmp_path, monkeypatch, seed):
    if seed % 2:
        monkeypatch.setattr(replayed_state, "JOB_BYTES", 300)
    with closing(Recording(tmp_path)) as recording:
        by_revision, by_time = record_random_history(recording, seed, 60)
    assert len(by_revision) > 10
    assert {revision: recording.extracted_keys(Target(revision=revision)) for revision in by_revision} == by_revision
    assert {time: recording.extracted_keys(Target(time_ms=time)) for time in by_time} == by_time
    assert recording.extracted_keys(LATEST) == by_revision[max(by_revision)]
    assert {change.revision for change in changes(recording)} | {0, 1} == set(by_revision)
    assert problems(recording) == []

    times = sorted(by_time)[-3:]
    with recording.reading() as reader:
        catalog = reader.catalog
    asyncio.run(prune(recording.store, catalog, "main", times[0], ArchiverSettings(keep_seconds=0)))
    assert [recording.extracted_keys(Target(time_ms=time)) for time in times] == [by_time[time] for time in times]
    assert problems(recording) == []


def test_every_revision_within_a_batch_of_writes_is_restored_and_listed(recording):
    increment, absent = encode(Increment(b"count", 1)), encode_delete(b"absent")
    batch = encode(WriteBatch((increment, RejectedWrite("forbidden"), increment, absent, increment, increment)))
    recording.write(increment, Command(batch, "retried", bytes(16)), Command(batch, "retried", bytes(16)), increment)
    recording.chunk()
    for revision in range(1, 7):
        (item,) = recording.extracted_keys(Target(revision=revision))
        assert (item.value, item.mod_revision) == (b"%d" % revision, revision)
    assert [(change.revision, change.subject) for change in changes(recording)] == [(n, b"count") for n in range(1, 7)]
    assert problems(recording) == []


@pytest.mark.parametrize("encrypted", [False, True])
def test_a_restore_from_a_damaged_archive_is_right_or_fails(tmp_path, encrypted):
    with closing(Recording(tmp_path, identity=pyrage.x25519.Identity.generate() if encrypted else None)) as recording:
        recording.version(LATEST_VERSION)
        files, expected = [recording.base()], {LATEST: 8}
        for number in range(4):
            revision = recording.write(PUT, PUT)
            expected[Target(revision=revision - 1) if number % 2 else Target(recording.now_ms)] = revision - number % 2
            files += [recording.chunk(), *([recording.base()] if number == 1 else [])]
    failures = 0
    for file, other in zip(files, files[3:] + files[:3], strict=True):
        data = file.read_bytes()
        flipped = data[:-9] + bytes([data[-9] ^ 1]) + data[-8:]
        for damaged in (None, b"", data[:-3], flipped, other.read_bytes()):
            file.unlink() if damaged is None else file.write_bytes(damaged)
            for target, revision in expected.items():
                if (target, file, damaged) == (LATEST, files[-1], None):
                    revision = 6  # This cannot be told from an archiver that stopped earlier.
                try:
                    assert recording.extract(target).revision == revision
                except ArchiveError as error:
                    failures, named = failures + 1, int(re.search(r" (?:is|are) revision (\d+)", str(error))[1])
                    assert recording.extract(Target(revision=named)).revision == named
            assert damaged is None or file.name in problems(recording)[0]
        file.write_bytes(data)
    assert failures > 30


def test_a_wrong_state_hash_fails_the_restore(recording):
    recording.write(PUT)
    recording.chunk(state_hash="0" * 32)
    with pytest.raises(ArchiveError, match=r"differs from the cluster's state.*last good point is revision 0"):
        recording.extract(LATEST)


@pytest.mark.parametrize("is_in_later_chunk", [False, True])
def test_a_point_is_refused_if_the_next_hash_differs(recording, is_in_later_chunk):
    recording.write(PUT, PUT)
    recording.chunk()
    confirmed = {Target(revision=1): 1, Target(revision=2): 2, Target(recording.now_ms): 2}
    recording.write(PUT, PUT)
    refused = Target(revision=3), Target(revision=4), Target(recording.now_ms), LATEST
    if is_in_later_chunk:
        recording.chunk(state_hash="")
    recording.write(PUT)
    recording.chunk(state_hash="0" * 32)
    for target in refused:
        with pytest.raises(ArchiveError, match=r"differs from the cluster's state.*last good point is revision 2"):
            recording.extract(target)
    assert {target: recording.extract(target).revision for target in confirmed} == confirmed


def archive_command(recording, name, *arguments):
    result = CliRunner().invoke(build_app(), ["archive", name, str(recording.root / "archive"), *map(str, arguments)])
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.parametrize("following", ["nothing", "damage", "unknown entry", "hash"])
def test_a_point_without_a_usable_hash_is_restored_with_a_warning(recording, following):
    recording.write(PUT, PUT)
    recording.chunk(state_hash="")
    recording.write(PUT)
    if following == "unknown entry":
        recording.entries.append(recording.entry(99, b""))
    if following == "damage":
        recording.chunk().write_bytes(bytes(100))
    elif following != "nothing":
        recording.chunk()
    target = "--latest" if following == "nothing" else "--revision=2"
    output = archive_command(recording, "extract", recording.root / "backup", target)
    assert ("wrote revision 2" in output, "no usable state hash" in output) == (True, following != "hash")


@pytest.mark.parametrize(("jump", "state"), [(0, "restorable"), (MARGIN, "doubtful"), (10**8, "doubtful")])
def test_the_range_before_a_repair_is_listed_as_doubtful(recording, jump, state):
    recording.write(PUT)
    base = recording.base()
    base.rename(base.with_name(base.name.replace("-1-", f"-{1 + jump}-")))
    assert re.findall(r"^main +(\w+)", archive_command(recording, "list"), re.M) == [state, "gap", "restorable"]


def test_the_list_shows_a_wrong_clock_or_that_it_could_not_check(tmp_path):
    identity = pyrage.x25519.Identity.generate()
    (tmp_path / "key").write_text(str(identity))
    with closing(Recording(tmp_path, identity=identity)) as recording:
        recording.version(LATEST_VERSION)
        recording.base()
        recording.commands(PUT, wall_ms=recording.now_ms + 3_600_000)
        recording.chunk()
    outputs = archive_command(recording, "list"), archive_command(recording, "list", "--identity", tmp_path / "key")
    assert [("wrong clock" in one, "not checked" in one) for one in outputs] == [(False, True), (True, False)]


def test_changes_after_a_gap_are_listed_although_earlier_results_were_wrong(recording):
    recording.write(PUT)
    recording.chunk(state_hash="0" * 32)
    recording.write(PUT)
    recording.chunk().unlink()
    recording.base()
    revision = recording.write(PUT)
    recording.chunk()
    found = []
    with recording.reading() as reader, pytest.raises(ArchiveError, match="differs from the cluster's state"):
        list_changes(reader, reader.catalog, 0, None, lambda _, change: found.append(change.revision))
    assert revision in found


def test_overlapping_chunks_must_agree(recording):
    recording.write(PUT)
    recording.chunk()
    recording.chunk(entries=[msgspec.structs.replace(recording.entries[-1], term=9)])
    with pytest.raises(ArchiveError, match="two chunks disagree"):
        recording.extract(LATEST)


def test_an_unknown_entry_fails_the_restore(recording):
    recording.entries.append(recording.entry(99, b""))
    recording.chunk(state_hash="")
    with pytest.raises(ArchiveError, match=r"unknown kind 99.*last good point"):
        recording.extract(LATEST)


def test_a_fast_leader_clock_does_not_end_a_restore_early(recording):
    recording.commands(PUT, wall_ms=recording.now_ms + 3_600_000)
    recording.chunk()
    recording.now_ms += 60_000
    recording.write(PUT)
    recording.chunk()
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        recording.extract(Target(recording.now_ms - 30_000))
    assert recording.extract(Target(recording.now_ms)).revision == 2


@pytest.mark.parametrize("has_earlier_log", [False, True])
def test_a_base_from_a_slow_archiver_clock_does_not_restore_later_writes(tmp_path, has_earlier_log):
    with closing(Recording(tmp_path)) as recording:
        recording.version(LATEST_VERSION)
        recording.write(PUT)
        recording.commands(PUT, wall_ms=recording.now_ms + 600_000)
        recording.base()
        recording.chunk(0 if has_earlier_log else len(recording.entries))
    with pytest.raises(ArchiveError, match=r"a clock was wrong.*--revision"):
        recording.extract(Target(recording.now_ms))
    assert recording.extract(Target(revision=2)).revision == 2


def test_an_idle_period_is_restorable_only_up_to_its_last_record(recording):
    recording.write(PUT)
    recording.chunk()
    recording.now_ms += 60_000
    recording.chunk()
    assert recording.extract(Target(recording.now_ms)).revision == 1
    with pytest.raises(ArchiveError, match="nearest restorable point is revision 1"):
        recording.extract(Target(recording.now_ms + 1))


def test_an_empty_successor_is_not_taken_for_the_latest_point(tmp_path, recording):
    recording.write(PUT)
    recording.chunk()
    with closing(Recording(tmp_path, timeline="empty")) as successor:
        successor.now_ms += 60_000
        successor.version(LATEST_VERSION)
        successor.base()
        successor.chunk()
    for target in (LATEST, Target(revision=0)):
        with pytest.raises(ArchiveError, match=r"--timeline: main .*, empty"):
            recording.extract(target)
    with recording.reading() as reader:
        catalog = reader.catalog
    asyncio.run(prune(recording.store, catalog, "empty", successor.now_ms, ArchiverSettings(keep_seconds=0)))
    assert recording.extract(LATEST, "main").revision == 1


def test_an_extracted_backup_never_repeats_an_archived_revision(tmp_path, recording):
    recording.write(*[PUT] * 9)
    recording.chunk()
    recording.extract(Target(revision=2))
    arguments = tmp_path / "extracted", KvMachine(), Configuration()
    with pytest.raises(CannotRestore, match="extracted from an archive"):
        restore(*arguments, wall_seconds=0, keep_revision=True)
    assert restore(*arguments, wall_seconds=0, jump=RevisionJump(bump=1)).revision == 10
    assert inspect(tmp_path / "extracted", KvMachine()).archived_revision is None


def test_the_log_names_a_token_that_was_soon_revoked(recording):
    issue = IssueToken("cleanup", bytes(32), Permissions(admin=True))
    recording.write(Command(encode_change(SwitchAuth(True, issue)), by=MEMBER, of_access=True))
    (number,) = recording.environment.access.numbers
    recording.write(Command(PUT, by=number))
    recording.write(Command(PUT, by=number), Command(encode_change(RevokeToken("cleanup")), by=MEMBER, of_access=True))
    since_ms = recording.now_ms
    recording.write(Command(PUT, by=number))
    recording.chunk()
    assert changes(recording, since_ms) == [
        (2, (since_ms, "token", "cleanup"), "put", b"key"),
        (2, (since_ms, "cluster", ""), "access", b"revoke_token token=cleanup"),
    ]


def counter_class(number):
    class Counter(Machine):
        version = number
        counts: Table[str, int]

        @command
        def add(self, name: str) -> None:
            self.counts[name] = self.counts.get(name, 0) + 1

        def migrate(self, from_version: int) -> None:
            if from_version:
                self.counts["migrated"] = 1

    return Counter


def test_a_custom_machine_is_restored_to_before_and_after_a_migration(tmp_path):
    first, second = counter_class(1), counter_class(2)
    recording = Recording(tmp_path, ReplayMachine("Counter"))

    class Archived(LocalMember):
        def _apply(self, kind, data):
            recording.apply([Entry(len(recording.entries) + 1, self._term, kind, self._time_ms, data)])
            return super()._apply(kind, data)

    with closing(recording), Archived(first, wall_time=recording.now_ms / 1000) as member:
        recording.base()
        member.do(first.add, "a")
        before_ms = recording.now_ms + 500
        recording.now_ms += 1000
        member.wall_time += 1
        member.upgrade(second)
        member.do(second.add, "b")
        recording.chunk(state_hash=member._environment.state_hash)
    log = changes(recording)
    assert [(one.type, one.subject) for one in log] == [
        ("command", b"add"),
        ("activate", b"version 2"),
        ("command", b"add"),
    ]
    for target, cls, rows in [
        (Target(before_ms), first, 1),
        (Target(revision=log[1].revision), second, 2),
        (LATEST, second, 3),
    ]:
        recording.extract(target)
        report = inspect(tmp_path / "extracted", TypedMachine(cls))
        assert (report.head.class_version, report.content.keys) == (cls.version, rows)
