"""Tests `oarlock snapshot salvage`. See safety rule 51 (damage never spreads)."""

import json
import shutil
from contextlib import closing

import pytest
from tests.simulation.scripted import running_cluster
from tests.support.in_process_member import until
from tests.support.old_entries import holding_at
from typer.testing import CliRunner

from oarlock import Machine, Table, command, kv
from oarlock.cli.app import build_app
from oarlock.cli.backup.salvage import salvage_backup
from oarlock.cli.backup_check import inspect_backup
from oarlock.cli.output import CommandError
from oarlock.kv.encoding import escape, invert_revision
from oarlock.machine.environment import Environment
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings, Tuning
from oarlock.typed import TypedMachine

FILLERS = {b"filler%03d" % number: b"v" * 60 * number for number in range(100)}


async def crashed_directory(tmp_path, *, held=False):
    """Returns a data directory whose key `late` is only in the log, and the revision of the key `account`."""
    url = "http://127.0.0.1:1"
    settings = NodeSettings(
        "m", tmp_path / "m", url, url, "token", hold_cluster_version=held, tuning=Tuning(checkpoint_seconds=1e9)
    )
    node = await Node.start(settings, kv.KvMachine(), pytest.fail, Host(after_startup=lambda: None))
    try:
        await until(node, lambda: node.driver is not None)
        await node.bootstrap("request", "cluster", 1)
        await until(node, lambda: node.environment.cluster_version >= 4)
        for value in (b"outdated", b"balance=1000"):
            result = await node.propose(kv.encode_put(b"account", value))
        for key, value in FILLERS.items():
            await node.propose(kv.encode_put(key, value))
        await node.driver.state.checkpoints.take()
        await node.propose(kv.encode_put(b"late", b"value"))
        with pytest.raises(CommandError, match="stop the member first"):
            salvage_backup(settings.data_dir, tmp_path / "backup")
        for part in ("state", "wal"):
            await node.driver.data.log_tail.writer.call(
                lambda _, part=part: shutil.copytree(tmp_path / "m" / part, tmp_path / "copy" / part)
            )
    finally:
        await node.stop()
    flip(min((tmp_path / "copy" / "wal").glob("*.wal")), b"balance=1000")  # The log could otherwise replace the state.
    return tmp_path / "copy", result.revision


def flip(path, content) -> None:
    assert content in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(content, content[:2] + bytes([content[2] ^ 8]) + content[3:]))


def export(member, directory) -> None:
    """Writes the files of a simulated member to a real directory."""
    shutil.copytree(member.disk.root, directory)
    pending = [member.disk.root]
    for path in pending:
        target = directory / path.relative_to(member.disk.root)
        if member.disk.is_directory(path):
            target.mkdir(exist_ok=True)
            pending += [path / name for name in member.disk.listdir(path)]
        elif not target.exists():
            target.write_bytes(member.disk.contents(path))


def run(source, backup):
    return CliRunner().invoke(build_app("snapshot"), ["snapshot", "salvage", str(source), str(backup), "--json"])


def losses(source, backup):
    result = run(source, backup)
    assert result.exit_code == 0, result
    return [(loss["kind"], loss.get("name")) for loss in json.loads(result.stdout)["lost"]]


def restored(backup, keys):
    restore(backup, kv.KvMachine(), Configuration(), wall_seconds=1.8e9)
    with closing(Environment.open(backup, kv.KvMachine())) as environment, environment.reader() as trees:
        return {key: item.value for key in keys if (item := kv.get(trees, key)) is not None}


@pytest.mark.slow
@pytest.mark.parametrize("held", [False, True])
async def test_every_key_is_restored_or_listed_as_lost(tmp_path, held) -> None:
    with holding_at(4):  # The records of that version have no checksums.
        directory, revision = await crashed_directory(tmp_path, held=held)
    (state,) = (directory / "state").glob("*.mdb")
    intact, written = state.read_bytes(), {**FILLERS, b"account": b"balance=1000", b"late": b"value"}
    version = escape(b"account") + invert_revision(revision)
    for name, content in {"value": b"balance=1000", "key": version, "page": version, "history": b"outdated"}.items():
        state.write_bytes(intact)
        if name == "page":
            pages = [intact[at : at + 4096] for at in range(0, len(intact), 4096)]
            state.write_bytes(b"".join(bytes(4096) if content in page else page for page in pages))
        else:
            flip(state, content)
        damaged = state.read_bytes()
        lost = {key.encode() for kind, key in losses(directory, tmp_path / name) if kind == "key"}
        assert (b"account" in lost) == (name == "value" or (held and name != "history"))
        assert name == "page" or not lost & FILLERS.keys()
        assert restored(tmp_path / name, written) == {key: written[key] for key in written.keys() - lost}
        assert state.read_bytes() == damaged
    flip(state, b"position")
    flip(state, b"machine")
    assert "authentication" in dict(losses(directory, tmp_path / "closed")) or held
    assert inspect_backup(tmp_path / "closed").access.on != held


class Notes(Machine):
    notes: Table[str, str]

    @command
    def write(self, text: str) -> None:
        self.notes[text] = text.upper()


def test_rows_of_a_custom_state_machine_are_salvaged_from_a_backup(tmp_path) -> None:
    with running_cluster(1, 1, lambda _: TypedMachine(Notes)) as cluster:
        for text in ("first", "second"):
            assert cluster.call(cluster.leader, "POST", "/v1/commands/write", {"text": text}).status == 200
        cluster.leader.state.copy_to(source := tmp_path / "source")
    rows = inspect_backup(source).content.keys
    flip(source, b"FIRST")
    assert [kind for kind, _ in losses(source, tmp_path / "backup")] == ["row"]
    assert restore(tmp_path / "backup", TypedMachine(Notes), Configuration(), wall_seconds=1.8e9).keys == rows - 1


@pytest.mark.parametrize("lost", ["nothing", "a row", "the state file"])
def test_log_of_a_custom_state_machine_is_applied_without_its_class(tmp_path, lost) -> None:
    with running_cluster(1, 1, lambda _: TypedMachine(Notes), checkpoint_seconds=1e9) as cluster:
        member = cluster.leader
        for text in ("first", "second", "third"):
            if text == "third":
                cluster.on(member, lambda node: node.take_snapshot())
                cluster.on(member, lambda node: node.driver.state.checkpoints.take())
            assert cluster.call(member, "POST", "/v1/commands/write", {"text": text}).status == 200
        member.state.flush()
        member.state.copy_to(expected := tmp_path / "expected")
        export(member, directory := tmp_path / "data")
    (state,) = (directory / "state").glob("*.mdb")
    if lost == "a row":
        flip(state, b"FIRST")
    if lost == "the state file":
        state.unlink()
    assert losses(directory, tmp_path / "backup") == []
    assert inspect_backup(tmp_path / "backup").content == inspect_backup(expected).content


def test_member_of_a_cluster_reports_entries_that_may_be_uncommitted(tmp_path) -> None:
    with running_cluster(1, 3) as cluster:
        member = cluster.leader
        assert cluster.call(member, "PUT", "/v1/kv/committed", b"1").status == 201
        cluster.sleep(1)
        cluster.isolate(member)
        cluster.send(member, "PUT", "/v1/kv/uncommitted", b"2")
        cluster.sleep(0.2)
        export(member, directory := tmp_path / "data")
    lines = losses(directory, tmp_path / "backup")
    report = inspect_backup(tmp_path / "backup")
    assert ([kind for kind, _ in lines], report.content.keys) == (["cluster", "cluster"], 2)
    assert "may have discarded the entries" in lines[1][1]
    assert report.archived_revision is not None  # This forbids a restore without a jump.


def test_leases_and_locks_are_salvaged(tmp_path) -> None:
    with running_cluster(1, 1) as cluster:
        cluster.lease_key("leased", 60)
        assert (
            cluster.call(cluster.leader, "POST", "/v1/locks/job", {"ttl_seconds": 60}, idempotency_key="a").status < 300
        )
        cluster.leader.state.flush()
        cluster.leader.state.copy_to(source := tmp_path / "source")
    assert losses(source, tmp_path / "backup") == []
    before, after = inspect_backup(source), inspect_backup(tmp_path / "backup")
    assert (after.content, after.position) == (before.content, before.position)


def test_unusable_arguments_create_no_file(tmp_path) -> None:
    (text := tmp_path / "text").write_text("not a state")
    for source, name, message in (
        (tmp_path, "new", "no state file"),
        (text, "new", "not an LMDB"),
        (text, "text", "does not exist yet"),
    ):
        result = run(source, tmp_path / name)
        assert (result.exit_code != 0, message in result.output) == (True, True), result.output
    assert list(tmp_path.iterdir()) == [text]
