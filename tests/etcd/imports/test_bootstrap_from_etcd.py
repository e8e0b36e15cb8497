"""Moves the data of a real etcd into a new cluster with the commands of docs/etcd/migrate.md."""

import contextlib
import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.etcd import real_etcd
from tests.etcd.export import restored_etcd
from tests.etcd.export.restored_etcd import VERSIONS, server_program
from tests.integration.cli.support import Shell, running
from tests.integration.support.shared_cluster import eventually
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.etcd_users import DENIED, WRONG_PASSWORD, add_user, enable_with_root, log_in
from tests.support.process_cluster import OPEN_BOOTSTRAP

ALL_KEYS = {"key": b"\0", "range_end": b"\0"}
COMPACTED = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")
LEASES = {7: 600, 2**63 - 1: 9_000_000_000, -5: 700}  # The values are TTLs in seconds.
HOLDER, WAITER = 0xB, 0xA  # The waiter's key sorts first, so only the revisions give the right order.

pytestmark = pytest.mark.parametrize("version", VERSIONS)


@pytest.fixture
def etcd(version: str, tmp_path: Path) -> Iterator[EtcdClient]:
    program = server_program(version)
    with real_etcd.running(tmp_path / "etcd", program=program) as server, EtcdClient(server.url) as client:
        yield client


def save(etcd: EtcdClient, file: Path) -> str:
    stream = etcd.stream("Snapshot")
    stream.send()
    stream.end_requests()
    file.write_bytes(b"".join(response.blob for response in iter(stream.receive, None)))
    return str(file)


@contextlib.contextmanager
def restored(root: Path, voters: int, *options: str) -> Iterator[tuple[Shell, str]]:
    """Yields a shell, and the client URL of the member that joined last."""
    with running(root, voters) as members:
        shell = Shell(root, members)
        shell(*OPEN_BOOTSTRAP, "--peer", shell.environment["OARLOCK_PEERS"], *options)
        eventually(lambda: httpx.get(f"{members[-1].ops_url}/healthz/ready", trust_env=False).is_success)
        yield shell, members[-1].client_url


def fill(etcd: EtcdClient, seed: int) -> tuple[int, int]:
    """Writes random history, and returns the compaction revision and the last revision."""
    rng = random.Random(seed)
    keys = [b"/".join(rng.choices([b"a", b"\0", b"\xff", b"directory"], k=rng.randint(1, 4))) for _ in range(30)]
    keys = sorted({*keys, b"k" * 1536})
    for lease, ttl in LEASES.items():
        etcd.call("LeaseGrant", ID=lease, TTL=ttl)
    for _ in range(200):
        first, second = sorted(rng.sample(keys, 2))
        value = rng.randbytes(rng.choice((0, 10, 10, 300, 5000)))
        puts = [{"key": key, "value": value, "lease": rng.choice((0, 0, *LEASES))} for key in (second, first)]
        if rng.random() < 0.1:
            etcd.call("DeleteRange", key=first, range_end=second)
        else:
            etcd.call("Txn", success=[{"request_put": put} for put in puts[: rng.randint(1, 2)]])
    etcd.call("Put", key=b"large", value=rng.randbytes(1_500_000))
    revision = etcd.call("Put", key=b"last").header.revision
    # etcd 3.4 would discard the deletions of the compaction revision, which a separate test covers.
    floor = next(e.kv.mod_revision for e in events(etcd, revision - 100, revision) if e.kv.version)
    etcd.call("Compact", revision=floor, physical=True)
    return floor, revision


def keys_at(client: EtcdClient, revision: int = 0) -> list[Any]:
    return list(client.call("Range", **ALL_KEYS, revision=revision).kvs)


def leases_of(client: EtcdClient) -> dict[int, tuple[int, list[bytes]]]:
    found = (client.call("LeaseTimeToLive", ID=lease.ID, keys=True) for lease in client.call("LeaseLeases").leases)
    return {lease.ID: (lease.grantedTTL, sorted(lease.keys)) for lease in found}


def events(client: EtcdClient, start: int, end: int, **options: Any) -> list[Any]:
    watch, found = client.stream("Watch"), []
    watch.send(create_request={**ALL_KEYS, "start_revision": start, **options})
    while not found or found[-1].kv.mod_revision < end:
        response = watch.receive()
        assert not response.canceled, response
        found += response.events
    watch.cancel()
    return found


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))])
def test_a_planned_move_is_invisible_to_reads_and_watches(
    version: str, seed: int, etcd: EtcdClient, tmp_path: Path
) -> None:
    floor, revision = fill(etcd, seed)
    if seed % 2:
        etcd.call("Defragment")
    file = save(etcd, tmp_path / "etcd.snapshot")
    voters = 3 if version == "3.7" else 1
    with restored(tmp_path, voters, "--from", file, "--keep-revision") as (shell, url), EtcdClient(url) as oarlock:
        facts = json.loads(shell("snapshot", "inspect", file, "--json"))
        assert (facts["etcd_version"], facts["revision"], facts["compact_revision"]) == (
            f"{version}.0",
            revision,
            floor,
        )
        assert (facts["keys"], facts["leases"]) == (len(keys_at(etcd)), len(LEASES))
        for past in range(floor, revision + 1):
            assert keys_at(oarlock, past) == keys_at(etcd, past), past
        assert status_of(keys_at, oarlock, floor - 1) == status_of(keys_at, etcd, floor - 1) == COMPACTED
        assert leases_of(oarlock) == leases_of(etcd)
        for client in (etcd, oarlock):
            client.call("LeaseRevoke", ID=-5)
            end = client.call("Put", key=b"last", value=b"after the move").header.revision
        assert events(oarlock, floor, end) == events(etcd, floor, end)
        assert events(oarlock, floor + 1, end, prev_kv=True) == events(etcd, floor + 1, end, prev_kv=True)
        oarlock.call("Compact", revision=end, physical=True)
        assert keys_at(oarlock) == keys_at(etcd)
        shell("snapshot", "save", str(tmp_path / "backup"))
        shell("snapshot", "inspect", str(tmp_path / "backup"))


def test_a_watch_never_misses_a_deletion_at_the_compaction_revision(
    version: str, etcd: EtcdClient, tmp_path: Path
) -> None:
    etcd.call("Put", key=b"deleted")
    floor = etcd.call("DeleteRange", key=b"deleted").header.revision
    etcd.call("Compact", revision=floor, physical=True)
    file = save(etcd, tmp_path / "etcd.snapshot")
    with restored(tmp_path, 1, "--from", file, "--keep-revision") as (_, url), EtcdClient(url) as oarlock:
        oarlock.call("Put", key=b"after the move")
        watch = oarlock.stream("Watch")
        watch.send(create_request={**ALL_KEYS, "start_revision": floor})
        assert watch.receive().created
        response = watch.receive()
        if version == "3.4":  # etcd 3.4.23 has discarded the deletion.
            assert (response.canceled, response.compact_revision) == (True, floor + 1)
        else:
            assert (response.events[0].kv.key, response.events[0].kv.mod_revision) == (b"deleted", floor)


def test_a_restore_after_a_loss_jumps_and_keeps_leases_and_locks(etcd: EtcdClient, tmp_path: Path) -> None:
    for lease in (HOLDER, WAITER):
        etcd.call("LeaseGrant", ID=lease, TTL=600)
    held = etcd.call("Lock", name=b"job", lease=HOLDER)
    waiting = etcd.start("Lock", name=b"job", lease=WAITER)
    eventually(lambda: len(keys_at(etcd)) == 2)
    expected = keys_at(etcd)
    etcd.call("Put", key=b"short", lease=etcd.call("LeaseGrant", TTL=3).ID)
    file = save(etcd, tmp_path / "etcd.snapshot")
    lost = etcd.call("Put", key=b"lost").header.revision
    waiting.cancel()
    with restored(tmp_path, 1, "--from", file) as (_, url), EtcdClient(url) as oarlock:
        assert oarlock.call("Status").header.revision > lost + 2**31
        assert status_of(keys_at, oarlock, lost) == COMPACTED
        eventually(lambda: keys_at(oarlock) == expected)  # The short lease expires, and the others remain.
        lock = httpx.get(f"{url}/v1/locks/job", trust_env=False).json()
        tokens = [entry["token"] for entry in (lock["holder"], *lock["queue"])]
        assert tokens == [held.header.revision, held.header.revision + 1]
        waiting = oarlock.start("Lock", name=b"job", lease=WAITER)
        oarlock.call("Unlock", key=held.key)
        assert waiting.result().key == b"job/a"


def check_users(client: EtcdClient) -> None:
    """Checks the users of the following test, and leaves the client logged in as root."""
    assert status_of(log_in, client, "wéb", "wrong") == WRONG_PASSWORD
    assert status_of(client.call, "Range", key=b"b") == ("INVALID_ARGUMENT", "etcdserver: user name is empty")
    log_in(client, "wéb")
    assert client.call("Range", key=b"a", range_end=b"d").kvs[0].value == b"1"
    client.call("Put", key=b"one")
    for method, key in (("Put", b"b"), ("Put", b"one/"), ("Range", b"one"), ("Range", b"d")):
        assert status_of(client.call, method, key=key) == DENIED
    log_in(client, "root")
    assert {"peer", "root", "wéb"} <= set(client.call("UserList").users)
    assert client.call("Range", **ALL_KEYS).count == 2


def test_users_keep_their_passwords_in_an_import_and_an_export(version: str, etcd: EtcdClient, tmp_path: Path) -> None:
    etcd.call("Put", key=b"b", value=b"1")
    add_user(etcd, "wéb", ("READ", b"a", b"bb"), ("READ", b"bb", b"d"), ("WRITE", b"one", b""))
    etcd.call("UserAdd", name="peer", options={"no_password": True})
    enable_with_root(etcd)
    check_users(etcd)
    file = save(etcd, tmp_path / "etcd.snapshot")
    with restored(tmp_path, 2, "--from", file, "--keep-tokens") as (shell, url), EtcdClient(url) as oarlock:
        check_users(oarlock)
        add_user(oarlock, "later")
        shell("auth", "enable")  # This issues a token, which is not exported.
        save(oarlock, tmp_path / "exported.snapshot")
    with restored_etcd.restored(version, tmp_path / "exported.snapshot", tmp_path / "back") as back:
        check_users(back)
        assert back.call("UserList").users == ["later", "peer", "root", "wéb"]
        assert log_in(back, "later")
