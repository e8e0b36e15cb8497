"""Damages real data directories, and compares each salvaged backup and its report with the acknowledged writes.

See safety rule 51 (damage never spreads).
"""

import asyncio
import os
import random
import shutil
from collections import Counter
from collections.abc import Callable
from compression import zstd
from contextlib import closing
from mmap import PAGESIZE
from pathlib import Path

import pytest
from tests.support.disk.page_damage import Page, damages_of, pages_of
from tests.support.recorded_member import Content, Recording, content_of, record

from oarlock.cli.backup.salvage import Salvaged, salvage_backup
from oarlock.cli.output import CommandError
from oarlock.kv import KvMachine
from oarlock.kv.commands import Increment, Put, RejectedWrite, WriteBatch, encode
from oarlock.kv.encoding import escape, invert_revision
from oarlock.machine import Environment
from oarlock.machine.auth.tokens import IssueToken, RevokeToken, digest_of, encode_change
from oarlock.machine.auth.user_commands import DeleteRole, encode_user_command
from oarlock.machine.command import MEMBER, Command
from oarlock.machine.errors import CannotRestore
from oarlock.machine.file.meta_page import restored_pages
from oarlock.machine.integrity.salvage import Loss, Losses
from oarlock.machine.permissions import Permissions
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration
from oarlock.storage import log_dump
from oarlock.storage.checkpoint_record import COPIES, read_checkpoint
from oarlock.storage.compressed import compressed_path
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import HEADER_BYTES
from oarlock.storage.segment import segment_path
from oarlock_operator.admin_client import IMPOSSIBLE_TOKEN

VARIANTS = {"plain": {}, "tokens": {"has_tokens": True}, "held": {"held": True}}


@pytest.fixture(scope="module")
def recordings(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str, int], Recording]:
    made: dict[tuple[str, int], Recording] = {}

    def recording(variant: str, seed: int = 0) -> Recording:
        if (variant, seed) not in made:
            made[variant, seed] = asyncio.run(record(tmp_path_factory.mktemp(variant), seed, **VARIANTS[variant]))
        return made[variant, seed]

    return recording


class Damaged:
    """A copy of a recorded directory. Each public method without arguments causes one kind of damage."""

    def __init__(self, recording: Recording, original: Path, root: Path, seed: int = 0) -> None:
        shutil.rmtree(root, ignore_errors=True)
        self.recording, self.rng, self.path = recording, random.Random(seed), shutil.copytree(original, root / "data")
        (self.state,) = self.path.glob("state/state-*.mdb")
        self.frames = list(log_dump.scan(self.path / "wal"))
        checkpoint = read_checkpoint(self.path / "state", RealFiles())
        self._view = restored_pages(checkpoint.meta_page) + self.state.read_bytes()[2 * PAGESIZE :]
        self.pages = list(pages_of(self._view))

    def overwrite(self, path: Path, offset: int, data: bytes) -> None:
        if path.exists() and offset < path.stat().st_size:
            with path.open("r+b") as file:
                file.seek(offset)
                file.write(data)

    def flip(self, path: Path, offset: int) -> None:
        if path.exists() and (byte := path.read_bytes()[offset : offset + 1]):
            self.overwrite(path, offset, bytes([byte[0] ^ 1 << self.rng.randrange(8)]))

    def zero(self, tree: str, kind: str) -> None:
        page = next(page for page in self.pages if (page.tree, page.kind) == (tree, kind))
        self.overwrite(self.state, page.number * PAGESIZE, bytes(PAGESIZE))

    def keep_only(self, is_kept: Callable[[Page], bool]) -> None:
        """Zeroes the other pages of the checkpoint, the free pages, and everything that was written later."""
        data, kept = (
            self.state.read_bytes(),
            {page.number for page in self.pages if page.kind != "meta" and is_kept(page)},
        )
        pages = (
            data[at : at + PAGESIZE] if at // PAGESIZE in kept else bytes(PAGESIZE)
            for at in range(0, len(data), PAGESIZE)
        )
        self.state.write_bytes(b"".join(pages))

    def replace(self, content: bytes) -> None:
        """Damages every record of the state file that has `content`."""
        self.state.write_bytes(self.state.read_bytes().replace(content, content[:-1] + bytes([content[-1] ^ 0x40])))

    def flip_entry(self, index: int) -> None:
        segment, offset, _ = next(one for one in self.frames if index in [entry.index for entry in one[2].entries])
        self.flip(segment_path(self.path / "wal", segment), offset + HEADER_BYTES + 10)

    def lose_copies(self) -> None:
        """Leaves the state file as the only copy of the older data."""
        shutil.rmtree(self.path / "snapshots")
        segment_path(self.path / "wal", self.frames[0][0]).unlink()

    def page_structure(self) -> None:
        for offset, data in self.rng.choice(
            list(damages_of(self._view, self.recording.earlier_files, self.rng))
        ).writes:
            self.overwrite(self.state, offset, data)

    def zeroed_page(self) -> None:
        self.overwrite(self.state, self.rng.choice(self.pages).number * PAGESIZE, bytes(PAGESIZE))

    def both_trees(self) -> None:
        for tree in ("keys", "revisions"):
            page = self.rng.choice([page for page in self.pages if page.tree == tree])
            self.overwrite(self.state, page.number * PAGESIZE, bytes(PAGESIZE))

    def flipped_records(self) -> None:
        for _ in range(self.rng.choice((1, 1, 8))):
            self.flip(self.state, (self.rng.choice(self.pages).number + 1) * PAGESIZE - self.rng.randint(1, 1500))

    def power_loss_without_checkpoint(self) -> None:
        """Some pages keep an earlier content, which is possible while a member has suspended its checkpoints."""
        self.cleared_records()
        share = self.rng.choice((0.02, 0.1, 0.5))
        for offset in range(0, len(self._view), PAGESIZE):
            if self.rng.random() < share:
                earlier = self.rng.choice(self.recording.earlier_files[-4:])
                self.overwrite(self.state, offset, earlier[offset : offset + PAGESIZE].ljust(PAGESIZE, b"\0"))

    def truncated_state(self) -> None:
        if self.state.exists():
            self.state.write_bytes(self.state.read_bytes()[: self.rng.randrange(len(self._view))])

    def missing_state(self) -> None:
        self.state.unlink(missing_ok=True)

    def cleared_records(self) -> None:
        for name in COPIES:
            self.overwrite(self.path / "state" / name, 0, bytes(64))

    def damaged_snapshot(self) -> None:
        for path in sorted(self.path.glob("snapshots/*/state.mdb")):
            self.overwrite(path, self.rng.randrange(0, path.stat().st_size, PAGESIZE), bytes(PAGESIZE))

    def flipped_frame(self) -> None:
        segment, offset, _ = self.rng.choice(self.frames[self.rng.choice((0, -40)) :])
        self.flip(segment_path(self.path / "wal", segment), offset + self.rng.randrange(HEADER_BYTES + 8))

    def zeroed_log_block(self) -> None:
        """The end of the log stays, because its loss cannot be told from a shorter log."""
        segment, offset, _ = self.rng.choice(self.frames[self.rng.choice((0, -40)) : -1])
        length = min(PAGESIZE, self.frames[-1][1] - offset) if segment == self.frames[-1][0] else PAGESIZE
        self.overwrite(segment_path(self.path / "wal", segment), offset - offset % PAGESIZE, bytes(length))

    def missing_log(self) -> None:
        shutil.rmtree(self.path / "wal", ignore_errors=True)

    def salvage(self) -> tuple[Salvaged, Content]:
        """Checks the result against the ledger, and restores it."""
        before = {path: path.read_bytes() for path in self.path.rglob("*") if path.is_file()}
        salvaged = salvage_backup(self.path, backup := self.path.with_name("backup"))
        assert before == {path: path.read_bytes() for path in self.path.rglob("*") if path.is_file()}
        with closing(Environment.open(shutil.copy(backup, backup.with_name("copy")), KvMachine())) as environment:
            content = content_of(environment)
        index = salvaged.report.position.index if salvaged.losses.count(Loss.LOG) else self.recording.last_index
        if b"position" in salvaged.losses.names(Loss.RECORD):  # The state is from an unknown moment.
            moments = [at for at, known in self.recording.ledger.items() if known.revision >= content.revision]
            index = min(moments) if salvaged.losses.count(Loss.LOG) else index
        check_report(content, self.recording.content_at(index), salvaged.losses)
        if content.revision != self.recording.content_at(self.recording.last_index).revision:
            with pytest.raises(CannotRestore, match="clients may have seen later revisions"):
                restore(backup, KvMachine(), Configuration(), wall_seconds=1.8e9, keep_revision=True)
        assert restore(backup, KvMachine(), Configuration(), wall_seconds=1.8e9).keys == len(content.keys)
        return salvaged, content


def check_report(saved: Content, expected: Content, losses: Losses) -> None:
    """Every difference between the backup and the acknowledged state needs a line in the report."""
    assert saved.access.on or not expected.access.on or losses.count(Loss.UNKNOWN), "authentication was disabled"
    assert saved.access.tokens.keys() <= expected.access.tokens.keys() or losses.count(Loss.UNKNOWN, Loss.RECORD)
    if not losses.count(Loss.RECORD, Loss.AUTHENTICATION):
        assert saved.access == expected.access
    assert all(item.lease in saved.leases for item in saved.keys.values() if item.lease)
    if losses.count(Loss.UNKNOWN):
        return
    is_renumbered = losses.count(Loss.REVISION, Loss.UNNAMED)
    assert is_renumbered or saved.revision == expected.revision
    assert is_renumbered or losses.count(Loss.LEASE) or saved.leases == expected.leases
    for key in (saved.keys.keys() | expected.keys.keys()) - set(losses.names(Loss.UNCERTAIN)):
        item, original = saved.keys.get(key), expected.keys.get(key)
        if item is None:
            assert key in losses.names(Loss.KEY) or losses.count(Loss.UNNAMED), f"{key} is silently missing"
            continue
        assert original is not None, f"{key} was deleted"
        assert item.value == original.value, f"{key} is outdated"
        assert item.lease == original.lease or key in losses.names(Loss.UNLEASED), f"{key} has another lease"
        assert item.lease == original.lease or not expected.fencing_tokens.get(key), f"the lock {key} never expires"
        if not is_renumbered and key not in losses.names(Loss.REBUILT):
            assert (item, saved.fencing_tokens.get(key)) == (original, expected.fencing_tokens.get(key))


OF_STATE = (Damaged.page_structure, Damaged.zeroed_page, Damaged.flipped_records, Damaged.both_trees)
OF_FILES = (
    *(Damaged.truncated_state, Damaged.missing_state, Damaged.damaged_snapshot),
    *(Damaged.cleared_records, Damaged.power_loss_without_checkpoint),
)
OF_LOG = (Damaged.flipped_frame, Damaged.zeroed_log_block, Damaged.flipped_frame, Damaged.missing_log)


def run_trials(recording: Recording, root: Path, seeds: range) -> Counter[str]:
    seen: Counter[str] = Counter()
    for seed in seeds:
        rng = random.Random(seed)
        damaged = Damaged(recording, rng.choice((recording.crashed, recording.stopped)), root / "trial", seed)
        if has_one_copy := rng.random() < 0.7:
            damaged.lose_copies()
        kinds = [rng.choice(rng.choice((OF_STATE, OF_STATE, OF_FILES, OF_LOG))) for _ in range(rng.randint(1, 3))]
        for kind in kinds:
            kind(damaged)
        print(seed, has_one_copy, [kind.__name__ for kind in kinds])
        try:
            salvaged, _ = damaged.salvage()
        except CommandError as error:
            assert "restore a backup" in str(error)  # noqa: PT017
            assert Damaged.missing_log in kinds
            assert has_one_copy
            continue
        found = {kind for kind, _ in salvaged.losses} - {Loss.PAGE}
        assert not found or has_one_copy or set(kinds) & set(OF_LOG), "the log alone has everything"
        seen.update(found or {"complete"})
    return seen


@pytest.mark.slow
def test_backup_differs_from_the_acknowledged_writes_only_as_reported(recordings, tmp_path) -> None:
    seen = run_trials(recordings("tokens"), tmp_path, range(10))
    # The timing of the recorded member decides what each page holds, so only the long test expects each kind of loss.
    assert seen["complete"]
    assert seen[Loss.UNKNOWN] < 5, "Such a report excuses every difference."


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 3))
@pytest.mark.parametrize("variant", VARIANTS)
def test_many_kinds_of_damage(recordings, tmp_path, variant, seed) -> None:
    seen = run_trials(recordings(variant, seed), tmp_path, range(1000 * seed, 1000 * seed + 150))
    print(seen)
    assert all(seen[kind] for kind in ("complete", Loss.KEY, Loss.UNCERTAIN, Loss.LOG, Loss.CHECKPOINT)), seen
    assert seen[Loss.UNKNOWN] < 30, seen


@pytest.fixture
def stopped(recordings, tmp_path) -> Damaged:
    return Damaged(recording := recordings("tokens"), recording.stopped, tmp_path / "stopped")


@pytest.fixture
def crashed(recordings, tmp_path) -> Damaged:
    return Damaged(recording := recordings("tokens"), recording.crashed, tmp_path / "crashed")


def kinds_of(salvaged: Salvaged) -> set[Loss]:
    return {kind for kind, _ in salvaged.losses}


@pytest.mark.slow
@pytest.mark.parametrize("tree", ["keys", "revisions"])
def test_damaged_root_page_loses_nothing(stopped: Damaged, tree: str) -> None:
    stopped.lose_copies()
    stopped.zero(tree, "branch")
    salvaged, _ = stopped.salvage()
    assert (kinds_of(salvaged), salvaged.origin) == ({Loss.PAGE}, "the checkpoint")


@pytest.mark.slow
def test_damaged_main_page_is_replaced_by_an_earlier_one_and_the_log(stopped: Damaged) -> None:
    stopped.lose_copies()
    stopped.zero("main", "leaf")
    assert not kinds_of(stopped.salvage()[0])


@pytest.mark.slow
def test_keys_are_rebuilt_from_their_changes_but_no_lock_without_its_lease(stopped: Damaged) -> None:
    stopped.lose_copies()
    stopped.keep_only(lambda page: page.tree not in ("keys", "lease_keys"))
    salvaged, content = stopped.salvage()
    expected = stopped.recording.content_at(stopped.recording.last_index)
    locks = {key for key, token in expected.fencing_tokens.items() if token}
    assert set(salvaged.losses.names(Loss.KEY)) == locks != set()
    assert set(salvaged.losses.names(Loss.UNLEASED)) == content.keys.keys() == expected.keys.keys() - locks
    assert not salvaged.losses.count(Loss.UNKNOWN, Loss.UNNAMED, Loss.UNCERTAIN)


@pytest.mark.slow
def test_version_that_both_trees_have_lost_makes_the_older_version_uncertain(stopped: Damaged) -> None:
    stopped.lose_copies()
    keys = stopped.recording.content_at(stopped.recording.last_index).keys.values()
    newest = max((item for item in keys if item.version > 1), key=lambda item: item.mod_revision)
    stopped.replace(escape(newest.key) + invert_revision(newest.mod_revision)[:8])
    stopped.replace(newest.key + newest.value[:8])
    stopped.keep_only(lambda _: True)
    salvaged, content = stopped.salvage()
    assert content.keys[newest.key].value != newest.value
    assert newest.key in salvaged.losses.names(Loss.UNCERTAIN)
    assert not salvaged.losses.count(Loss.UNKNOWN)


@pytest.mark.slow
def test_entries_that_use_a_lost_key_make_their_keys_uncertain(crashed: Damaged) -> None:
    crashed.lose_copies()
    crashed.keep_only(lambda _: True)
    for item in list(crashed.recording.content_at(crashed.recording.checkpoint_index).keys.values())[::3]:
        crashed.replace(item.key + item.value[:8])
    assert kinds_of(crashed.salvage()[0]) == {Loss.KEY, Loss.UNCERTAIN, Loss.REVISION}


@pytest.mark.slow
def test_condition_that_holds_only_because_its_key_is_lost_makes_the_key_uncertain(tmp_path: Path) -> None:
    fixed = {129: Put(b"guarded", b"original"), 159: Put(b"guarded", b"rejected", if_none_match=True)}
    recording = asyncio.run(record(tmp_path / "member", 0, fixed=fixed))  # The checkpoint follows write 129.
    assert recording.content_at(recording.last_index).keys[b"guarded"].value == b"original"
    crashed = Damaged(recording, recording.crashed, tmp_path / "damaged")
    crashed.lose_copies()
    crashed.keep_only(lambda _: True)
    crashed.replace(b"guardedoriginal")
    salvaged, content = crashed.salvage()
    assert content.keys[b"guarded"].value == b"rejected"
    assert b"guarded" in salvaged.losses.names(Loss.UNCERTAIN)


@pytest.mark.slow
def test_increment_of_a_lost_key_within_a_batch_makes_the_key_uncertain(tmp_path: Path) -> None:
    batch = WriteBatch((RejectedWrite("forbidden"), encode(Increment(b"count", 1))))
    recording = asyncio.run(record(tmp_path / "member", 0, fixed={129: Put(b"count", b"7654321"), 159: batch}))
    assert recording.content_at(recording.last_index).keys[b"count"].value == b"7654322"
    crashed = Damaged(recording, recording.crashed, tmp_path / "damaged")
    crashed.lose_copies()
    crashed.keep_only(lambda _: True)
    crashed.replace(b"count7654321")
    salvaged, content = crashed.salvage()
    assert content.keys[b"count"].value == b"1"
    assert b"count" in salvaged.losses.names(Loss.UNCERTAIN)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("payload", "is_doubted"),
    [
        pytest.param(encode_change(RevokeToken(IMPOSSIBLE_TOKEN)), False, id="quorum check"),
        pytest.param(encode_change(RevokeToken("intact")), True, id="revocation"),
        pytest.param(encode_change(IssueToken("new", digest_of(b"new"), Permissions())), True, id="new token"),
        pytest.param(encode_user_command(DeleteRole("role")), True, id="user command"),
    ],
)
def test_only_a_possible_change_after_a_lost_token_discards_the_others(tmp_path, payload, is_doubted) -> None:
    issues = [encode_change(IssueToken(name, digest_of(name.encode()), Permissions())) for name in ("lost", "intact")]
    payloads = zip((100, 101, 159), (*issues, payload), strict=True)  # The checkpoint follows write 129.
    fixed = {number: Command(one, by=MEMBER, of_access=True) for number, one in payloads}
    recording = asyncio.run(record(tmp_path / "member", 0, fixed=fixed))
    crashed = Damaged(recording, recording.crashed, tmp_path / "damaged")
    crashed.lose_copies()
    crashed.keep_only(lambda _: True)
    crashed.replace(digest_of(b"lost"))
    salvaged, content = crashed.salvage()
    assert Loss.RECORD in kinds_of(salvaged)
    assert (Loss.AUTHENTICATION in kinds_of(salvaged)) == is_doubted
    assert list(content.access.tokens) == ([] if is_doubted else ["intact"])


@pytest.mark.slow
@pytest.mark.parametrize("base", ["checkpoint", "snapshot", "empty state"])
def test_log_is_applied_up_to_the_damage_and_later_keys_are_named(crashed: Damaged, base: str) -> None:
    recording, lost = crashed.recording, crashed.recording.checkpoint_index + 26
    crashed.flip_entry(lost)
    crashed.keep_only(lambda _: base == "checkpoint")
    if base != "checkpoint":
        crashed.cleared_records()
    if base == "empty state":
        shutil.rmtree(crashed.path / "snapshots")
    salvaged, content = crashed.salvage()
    assert (base in salvaged.origin, content) == (True, recording.content_at(lost - 1))
    assert salvaged.losses.names(Loss.LOG)[0].startswith(b"entry %d " % lost)
    later, last = recording.content_at(lost).keys, recording.content_at(recording.last_index).keys
    assert set(salvaged.losses.names(Loss.OUTDATED)) >= {key for key in last if last[key] != later.get(key)} != set()


@pytest.mark.slow
def test_state_without_a_checkpoint_is_used_if_the_log_has_less(crashed: Damaged) -> None:
    crashed.cleared_records()
    crashed.flip_entry(crashed.recording.last_index - 5)
    assert kinds_of(crashed.salvage()[0]) == {Loss.CHECKPOINT}


@pytest.mark.slow
def test_state_file_reveals_that_the_end_of_the_log_has_vanished(crashed: Damaged) -> None:
    segment, offset, _ = crashed.frames[-10]
    for later in {one[0] for one in crashed.frames if one[0] > segment}:
        segment_path(crashed.path / "wal", later).unlink()
    os.truncate(segment_path(crashed.path / "wal", segment), offset)
    salvaged, content = crashed.salvage()
    assert kinds_of(salvaged) == {Loss.LOG, Loss.CHECKPOINT}
    assert content == crashed.recording.content_at(crashed.recording.last_index)


@pytest.mark.slow
def test_compressed_snapshot_replaces_a_missing_state_file(stopped: Damaged) -> None:
    (snapshot,) = stopped.path.glob("snapshots/*/state.mdb")
    compressed_path(snapshot).write_bytes(zstd.compress(snapshot.read_bytes()))
    snapshot.unlink()
    stopped.missing_state()
    stopped.flip_entry(5)
    assert not kinds_of(stopped.salvage()[0])


@pytest.mark.slow
def test_without_any_state_the_log_is_saved_or_the_message_names_alternatives(stopped: Damaged) -> None:
    stopped.lose_copies()
    stopped.missing_state()
    salvaged, content = stopped.salvage()
    assert {Loss.UNNAMED, Loss.AUTHENTICATION, Loss.REVISION} <= kinds_of(salvaged)
    assert len(content.keys) > 50
    stopped.missing_log()
    with pytest.raises(CommandError, match=r"no state file, snapshot or log.*another member.*restore a backup"):
        salvage_backup(stopped.path, stopped.path.with_name("second"))
