"""Rule 55 (undo): runs `oarlock diff` and `oarlock undo` against a real member."""

import base64
import itertools
import json
import os
import pty
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pyrage
import pytest
from tests.integration.cli import support
from tests.integration.cli.support import AWKWARD, bytes_in
from tests.integration.support.commands import Shell, running
from tests.support.archives import archiving
from tests.support.process_cluster import OPEN_BOOTSTRAP
from tests.support.waiting import wait_until

from oarlock.base.times import format_time
from oarlock.cli.command_client import CommandClient
from oarlock.cli.output import FAILED, UNKNOWN, USAGE
from oarlock.cli.undo.execution import CHECK_SECONDS, execute
from oarlock.cli.undo.live_store import LiveStore
from oarlock.cli.undo.plan import BATCH_KEYS, open_plan
from oarlock.cli.undo.sources import Source, compared
from oarlock.kv.encoding import MAX_KEY_BYTES, MAX_VALUE_BYTES
from oarlock.kv.reads.history_search import SEARCH_STEPS
from oarlock.service.kv.undo import SEARCHES_PER_PAGE


@dataclass
class Store:
    shell: Shell
    http: httpx.Client

    def write(self, changes: Mapping[bytes, bytes | None]) -> int:
        """Writes or deletes each key at its own revision, and returns the last revision."""
        operations = [
            {"delete_b64": b64(key)} if value is None else {"put_b64": b64(key), "value_b64": b64(value)}
            for key, value in changes.items()
        ]
        for at in range(0, len(operations), 1000):
            self.http.post("/v1/batch", json={"operations": operations[at : at + 1000]}).raise_for_status()
        return self.revision()

    def revision(self) -> int:
        return self.http.get("/v1/kv?limit=1&keys_only").json()["revision"]

    def clear(self) -> None:
        self.http.delete("/v1/kv?all=true").raise_for_status()

    def lose(self, count: int) -> tuple[dict[bytes, bytes], str]:
        """Creates and deletes keys, and returns them with the revision before their deletion."""
        keys = {b"a/%04d" % number: b"old" for number in range(count)}
        revision = self.write(keys)
        self.clear()
        return keys, str(revision)

    def flicker(self, key: bytes) -> None:
        self.write({key: b"brief"})
        self.write({key: None})

    def compact(self, revision: int = 0) -> None:
        self.http.post("/v1/compact", json={"revision": revision or self.revision()}).raise_for_status()

    def content(self) -> dict[bytes, bytes]:
        lines = self.http.get("/v1/kv", headers={"accept": "application/x-ndjson"}).content.splitlines()
        return {bytes_in(item, "key"): bytes_in(item, "value") for item in map(json.loads, lines)}

    def lines(self, *arguments: Any) -> list[Any]:
        return [json.loads(line) for line in self.shell.output(*arguments, "--json").splitlines()]

    def undo_at_terminal(self, revision: str, meanwhile: Callable[[], Any], reply: bytes = b"y") -> tuple[int, str]:
        """Calls `meanwhile` while the command waits for confirmation, and returns its exit code and output."""
        main, child = pty.openpty()
        with open(main, "wb", 0) as keyboard, open(child, "rb") as terminal, tempfile.TemporaryFile() as output:
            process = self.shell.start("undo", "a/", "--revision", revision, files=(terminal, output, output))
            try:
                wait_until(lambda: b"[y/N]" in os.pread(output.fileno(), 9999, 0), "no prompt", seconds=120)
                meanwhile()
                keyboard.write(reply + b"\n")
                return process.wait(120), os.pread(output.fileno(), 9999, 0).decode()
            finally:
                process.kill()


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with running(tmp_path_factory.mktemp("member"), "m1") as members:
        yield Shell.of(members)


@pytest.fixture
def store(shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with httpx.Client(base_url=shell.variables["OARLOCK_ENDPOINTS"], trust_env=False, timeout=60) as http:
        store = Store(shell.having(TMPDIR=str(tmp_path)), http)
        store.clear()
        yield store


@pytest.mark.long
def test_a_small_undo_is_atomic_and_can_be_undone(store: Store, tmp_path: Path) -> None:
    earlier = {b"a/deleted": b"", b"a/same": b"1", b"b/edited": b"\x1b[2J", b"c": b"1"}
    arguments = ("b/", "a/", "a/d", "--revision", str(store.write(earlier)))
    broken = store.write({b"a/deleted": None, b"a/new": b"2", b"a/same": b"1", b"b/edited": b"2", b"c": b"2"})
    before, plan = store.content(), b"create  a/deleted\ndelete  a/new\nupdate  b/edited\n"
    assert store.shell.output("diff", *arguments) == store.shell.output("undo", *arguments, "--dry-run") == plan
    assert store.shell.output("diff", *arguments, "--values").endswith(b"  current: 2\n  earlier: \\x1b[2J\n")
    assert store.lines("diff", *arguments, "--only-deleted") == [{"action": "create", "key": "a/deleted"}]
    assert store.undo_at_terminal(arguments[-1], lambda: None, b"n")[0] == FAILED

    (result,) = store.lines("undo", *arguments, "--yes")
    assert (store.content(), store.revision(), result["undone"]) == ({**earlier, b"c": b"2"}, broken + 1, 3)
    store.lines("undo", "--all", "--revision", str(result["plan_revision"]), "--yes")
    assert store.content() == before
    assert list(tmp_path.glob("oarlock-undo-*/*")) == []


@pytest.mark.long
def test_a_backup_brings_back_binary_keys_and_the_largest_values(store: Store, tmp_path: Path) -> None:
    store.write({b"\xfe" + key: key for key in (*AWKWARD, b"\0", *(b"%d" % number for number in range(1100)))})
    for filler in (b"x", b"y"):
        query = {"key_b64": b64(b"\xfe".ljust(MAX_KEY_BYTES, filler))}
        store.http.put("/v1/kv", params=query, content=b"\xff" * MAX_VALUE_BYTES).raise_for_status()
    before, revision, backup = store.content(), store.revision(), tmp_path / "backup"
    store.shell.having(OARLOCK_PEERS="").output("snapshot", "save", backup)
    store.clear()
    store.compact()
    assert b"--archive" in store.shell.run("undo", b"\xfe", "--revision", str(revision), "--yes").stderr
    lines = store.lines("diff", b"\xfe", "--from", backup, "--values")
    assert {bytes_in(line, "key"): bytes_in(line, "earlier_value") for line in lines} == before
    assert b"not atomic" in store.shell.run("undo", b"\xfe", "--from", backup, "--yes").stderr
    assert store.content() == before


@pytest.mark.long
def test_an_encrypted_archive_has_the_compacted_history(store: Store, tmp_path: Path) -> None:
    identity, archive = pyrage.x25519.Identity.generate(), tmp_path / "archive"
    (tmp_path / "identity").write_text(str(identity))
    options = ("--interval", "1s", "--encrypt-to", str(identity.to_public()))
    with archiving(archive, tmp_path, store.shell.environment, *options) as archiver:
        archiver.wait_for(lambda status: status["latest_time"])
        keys, revision = store.lose(3)
        store.compact()
        assert archiver.stop() == 0
    arguments = (
        "undo",
        "a/",
        "--archive",
        archive,
        "--revision",
        revision,
        "--identity",
        tmp_path / "identity",
        "--yes",
    )
    assert b"timeline" in store.shell.run(*arguments, "--timeline", "unknown").stderr
    store.lines(*arguments)
    assert store.content() == keys


@pytest.mark.long
def test_another_cluster_needs_an_option(store: Store, tmp_path: Path) -> None:
    store.write({b"k": b"v"})
    store.shell.having(OARLOCK_PEERS="").output("snapshot", "save", tmp_path / "backup")
    with support.running(tmp_path, 1) as (member,):
        other = store.shell.having(**support.Shell(tmp_path, [member]).environment)
        other.output(*OPEN_BOOTSTRAP)
        arguments = ("k", "--from", tmp_path / "backup")
        assert json.loads(other.run("undo", *arguments, "--yes", "--json").stderr)["code"] == "other_cluster"
        assert other.output("diff", *arguments, "--other-cluster") == b"create  k\n"
        other.output("undo", *arguments, "--other-cluster", "--yes")
        assert other.output("get", "k") == b"v"


def test_times_and_deletions_are_found_beyond_the_first_page(store: Store) -> None:
    store.write({b"compacted": b""})
    first = store.write({b"k": b"first"})
    store.flicker(b"gone")
    store.write({b"z/%d" % number: b"" for number in range(SEARCH_STEPS * SEARCHES_PER_PAGE)})
    store.write({b"k": b"good"})
    good, oldest = (change["time_ms"] for change in store.http.get("/v1/history?key=k&limit=2").json()["changes"])
    wait_until(lambda: time.time() * 1000 > good + 2, "the clock stands still")
    store.write({b"k": b"bad"})
    store.compact(first)
    assert b"--archive" in store.shell.run("diff", "k", "--time", format_time(oldest - 1)).stderr
    store.lines("undo", "k", "--time", format_time(good), "--yes")
    assert store.http.get("/v1/kv/k").content == b"good"
    with CommandClient(str(store.http.base_url)) as client:
        assert list(LiveStore(client, [b"gone"]).deleted_keys(first, store.revision())) == [b"gone"]


def test_undo_never_revives_or_removes_a_lock(store: Store) -> None:
    def acquire() -> str:
        return store.http.post("/v1/locks/job", json={"ttl_seconds": 600}).raise_for_status().json()["lease"]

    former = acquire()
    store.http.put(f"/v1/kv/was-leased?lease={former}", content="old").raise_for_status()
    revision = store.write({b"is-leased": b"old"})
    store.http.delete(f"/v1/leases/{former}").raise_for_status()
    store.http.put(f"/v1/kv/is-leased?lease={acquire()}", content="new").raise_for_status()
    before = store.write({b"was-leased": b"new"})
    *skipped, result = store.lines("undo", "--all", "--revision", str(revision), "--yes")
    assert (store.revision(), result["undone"]) == (before, 0)
    assert [line["reason"] for line in skipped] == ["leased"] * 4


def test_undo_never_overwrites_a_change_made_after_its_plan(store: Store) -> None:
    keys, revision = store.lose(BATCH_KEYS + 5)
    *_, created, updated, deleted, repaired = keys
    store.write({updated: b"bad", deleted: b"bad", b"a/extra": b"bad"})
    later = {created: b"later", updated: b"later", b"a/extra": b"later", repaired: b"old"}
    code, output = store.undo_at_terminal(revision, lambda: store.write({**later, deleted: None}))
    assert (code, f"stopped after {BATCH_KEYS + 1} keys" in output) == (UNKNOWN, True), output
    *skipped, _ = store.lines("undo", "a/", "--revision", revision, "--yes")
    assert [bytes_in(line, "key") for line in skipped] == [created, updated, deleted, b"a/extra"]
    del keys[deleted]
    assert store.content() == keys | later


def test_a_key_that_was_created_and_deleted_again_needs_a_new_plan(store: Store) -> None:
    keys, revision = store.lose(2)
    code, output = store.undo_at_terminal(revision, lambda: store.flicker(b"a/0001"))
    assert (code, "a/0001 has changed" in output, store.content()) == (FAILED, True, {})
    store.lines("undo", "a/", "--revision", revision, "--yes", "--start-over")
    assert store.content() == keys


def test_a_saved_plan_outlives_the_history_but_needs_a_new_confirmation(store: Store) -> None:
    _, revision = store.lose(2)
    code, output = store.undo_at_terminal(revision, lambda: (store.flicker(b"b"), store.compact()))
    assert (code, "compacted" in output, store.content()) == (FAILED, True, {})
    store.flicker(b"a/0001")
    code, output = store.undo_at_terminal(revision, lambda: None)
    assert (code, "warning: the history" in output, store.content()) == (0, True, {b"a/0000": b"old"})


def test_a_rejected_undo_discards_its_plan(tmp_path: Path) -> None:
    with running(tmp_path, "m1") as members:
        shell = Shell.of(members).having(TMPDIR=str(tmp_path))
        revision = shell.output("put", "a/key", "value").strip()
        shell.output("delete", "a/key")
        admin = shell.having(OARLOCK_CLIENT_TOKEN=shell.output("auth", "enable").decode().strip())
        reader = shell.having(
            OARLOCK_CLIENT_TOKEN=admin.output("token", "create", "r", "--read", "a/").decode().strip()
        )
        result = reader.run("undo", "a/", "--revision", revision, "--yes")
    assert (result.returncode, b"--resume" in result.stderr) == (FAILED, False)
    assert not list(tmp_path.glob("oarlock-undo-*/*.plan"))


def test_an_old_plan_is_resumed_only_on_request(store: Store, tmp_path: Path) -> None:
    keys, revision = store.lose(2)
    later, arguments = {b"a/0001": b"later"}, ("undo", "a/", "--revision", revision, "--yes")
    store.undo_at_terminal(revision, lambda: store.write(later))
    (path,) = tmp_path.glob("oarlock-undo-*/*.plan")
    os.utime(path, (0, time.time() - 3600))
    store.shell.output(*arguments, "--resume", "--dry-run")  # Looking at the plan must not make it recent.
    assert (store.shell.run(*arguments).returncode, store.content()) == (USAGE, later)
    store.lines(*arguments, "--resume")
    assert b"no unfinished plan" in store.shell.run(*arguments, "--resume").stderr
    assert store.content() == keys | later


def test_the_preview_shows_deletions_first_and_warns_of_a_wrong_prefix(store: Store) -> None:
    _, revision = store.lose(30)
    store.write({b"a/new": b""})
    notes = store.shell.run("undo", "a/", "b/*", "--revision", revision, "--yes").stderr
    assert b"delete  a/new\ncreate  a/0000\n" in notes
    assert (notes.count(b"warning:"), b"no key that starts with 'b/*'" in notes) == (1, True)


def test_a_long_undo_notices_deletions_while_compaction_follows_it(store: Store) -> None:
    keys, revision = store.lose(3 * BATCH_KEYS)
    victims = [b"a/0000", max(keys)]  # The member must notice the first key, and the client must notice the second.
    expected = {key: value for key, value in keys.items() if key not in victims}

    class Disturbed(LiveStore):
        def revert(self, batch: Any, since: int) -> Any:
            store.compact()
            while victims:
                store.flicker(victims.pop())
            return super().revert(batch, since)

    with CommandClient(str(store.http.base_url)) as client, open_plan("long") as plan:
        live = Disturbed(client, [b"a/"])
        with compared(live, Source(int(revision)), only_deleted=False) as comparison:
            plan.fill(*comparison)
        execute(live, plan, skips_changed=True, clock=itertools.count(0, CHECK_SECONDS).__next__)
    assert store.content() == expected


def test_the_route_rejects_bad_changes_and_recognizes_a_retry(store: Store) -> None:
    since, change = store.revision(), {"key_b64": "aw", "value_b64": "", "mod_revision": 0}

    def revert(*changes: Any, **options: Any) -> httpx.Response:
        return store.http.post("/v1/revert", json={"since": since, "changes": changes}, **options)

    many = [{**change, "key_b64": b64(b"%d" % number)} for number in range(BATCH_KEYS + 1)]
    for changes in ([], [change] * 2, many, [{"key_b64": "aw", "mod_revision": 0}], [{**change, "key_b64": ""}]):
        assert revert(*changes).status_code == 400
    assert revert({**change, "value_b64": b64(bytes(MAX_VALUE_BYTES + 1))}).status_code == 413
    for _ in range(2):
        assert revert(change, headers={"idempotency-key": "once"}).json() == {"conflicts": [], "revision": since + 1}
    assert revert(change).json()["conflicts"] == [0]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["a"], "exactly one"),
        (["", "--revision=1"], "--all"),
        (["a", "--revision=1"], "--yes"),
        (["a", "--time=2999-01-01T00:00Z"], "future"),
        (["a", "--from=f", "--archive=d"], "instead of --from"),
    ],
)
def test_unclear_arguments_are_rejected(shell: Shell, arguments: list[str], message: str) -> None:
    result = shell.run("undo", *arguments)
    assert (result.returncode, message in result.stderr.decode()) == (USAGE, True)
