"""Tests the Snapshot method and `oarlock snapshot export`. tests/etcd/export checks the files with a real etcd."""

import base64
import hashlib
import json
import os
import random
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.support.commands import Shell
from tests.integration.support.shared_cluster import SharedCluster, eventually, frozen, shared_cluster
from tests.support import board_machine
from tests.support.etcd_client import EtcdClient, Stream, status_of
from tests.support.process_cluster import MemberProcess

STORE_MEBIBYTES = 12  # more than all buffers between the conversion and a client that does not read
FIXED_WINDOW = (("grpc.http2.bdp_probe", 0),)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("cluster"), "a") as shared:
        with EtcdClient(shared.urls[0]) as client:
            for number in range(STORE_MEBIBYTES):
                client.call("Put", key=b"large/%d" % number, value=random.Random(number).randbytes(1 << 20))
        yield shared
        assert shared.cluster.complaints() == []


@pytest.fixture
def member(cluster: SharedCluster) -> MemberProcess:
    return cluster.by_role()[0]


@pytest.fixture
def client(member: MemberProcess) -> Iterator[EtcdClient]:
    with EtcdClient(member.client_url, options=FIXED_WINDOW) as connected:
        yield connected


def start(client: EtcdClient) -> Stream:
    stream = client.stream("Snapshot")
    stream.send()
    stream.end_requests()
    return stream


def read_rest(stream: Stream) -> bytes:
    return b"".join(response.blob for response in stream.call)


def is_intact(file: bytes) -> bool:
    return len(file) % 512 == 32 and hashlib.sha256(file[:-32]).digest() == file[-32:]


def children(member: MemberProcess) -> list[int]:
    threads = Path(f"/proc/{member.process.pid}/task")
    return [int(pid) for path in threads.glob("*/children") for pid in path.read_text().split()]


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.mark.long
def test_grpc_the_gateway_and_the_command_produce_the_same_file(
    cluster: SharedCluster, client: EtcdClient, tmp_path: Path
) -> None:
    revision = client.call("Put", key=b"latest", value=b"acknowledged write").header.revision
    responses = list(start(client).call)
    file = b"".join(response.blob for response in responses)
    assert is_intact(file)
    assert b"acknowledged write" in file
    assert {response.version for response in responses} == {"3.6.0"}
    assert responses[0].remaining_bytes == len(file) - len(responses[0].blob) - 32
    assert [response.remaining_bytes for response in responses[-2:]] == [0, 0]

    lines = cluster.http.post(f"{cluster.urls[0]}/v3/maintenance/snapshot", json={}).raise_for_status().iter_lines()
    assert b"".join(base64.b64decode(json.loads(line)["result"]["blob"]) for line in lines) == file

    shell, backup, exported = Shell.of(cluster.cluster), tmp_path / "backup", tmp_path / "etcd.db"
    shell.output("snapshot", "save", backup)
    notes = shell.run("snapshot", "export", backup, exported).stderr.decode()
    assert exported.read_bytes() == file
    assert f"revision {revision}" in notes
    assert "warning: tokens are not exported" in notes
    assert "open to every client" in notes
    assert shell.output("snapshot", "export", "-", "-", stdin=backup.read_bytes()) == file
    assert b"already an etcd snapshot" in shell.run("snapshot", "export", exported, tmp_path / "again").stderr


@pytest.mark.long
def test_slow_client_pauses_the_conversion_and_a_second_call_is_rejected(
    member: MemberProcess, client: EtcdClient
) -> None:
    slow = start(client)
    first = slow.receive().blob
    with EtcdClient(member.client_url) as other:
        other.call("Put", key=b"during", value=b"written during the download")
        code, message = status_of(start(other).receive)
    assert (code, "already sending" in message) == ("UNAVAILABLE", True)
    assert [is_running(pid) for pid in children(member)] == [True]
    file = first + read_rest(slow)
    assert is_intact(file)
    assert b"written during the download" not in file


def test_cancellation_ends_the_conversion(member: MemberProcess, client: EtcdClient) -> None:
    stream = start(client)
    stream.receive()  # The child that verifies the snapshot has ended, and the conversion waits for this client.
    (child,) = children(member)
    os.kill(child, signal.SIGSTOP)  # The member must not depend on the child's cooperation.
    stream.cancel()
    eventually(lambda: not children(member))
    assert is_intact(read_rest(start(client)))


def test_killed_conversion_fails_the_call(member: MemberProcess, client: EtcdClient) -> None:
    stream = start(client)
    stream.receive()
    os.kill(children(member)[0], signal.SIGKILL)
    code, message = status_of(read_rest, stream)
    assert (code, "killed by signal 9" in message) == ("INTERNAL", True)
    assert is_intact(read_rest(start(client)))


@pytest.mark.long
@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_conversion_ends_with_the_member_and_leaves_no_files(
    cluster: SharedCluster, member: MemberProcess, client: EtcdClient, ending: str
) -> None:
    stream = start(client)
    stream.receive()
    (child,) = children(member)
    files = [path for path in Path(f"/proc/{child}/fd").iterdir() if path.is_file()]
    assert {path.resolve().name for path in files} == {"state.mdb"}
    if ending == "kill":
        member.kill()
    else:
        assert member.stop() == 0
    eventually(lambda: not is_running(child))
    assert status_of(read_rest, stream)[0] == "UNAVAILABLE"
    member.start()
    cluster.by_role()


@pytest.mark.long
def test_damaged_snapshot_is_not_sent_and_is_replaced(member: MemberProcess, client: EtcdClient) -> None:
    client.call("Put", key=b"damaged", value=b"original value")
    read_rest(start(client))
    newest = max(member.directory.glob("snap*/*/state.mdb"), key=lambda path: path.stat().st_mtime_ns)
    with newest.open("r+b") as file:
        file.seek(newest.read_bytes().index(b"original value"))
        file.write(b"modified")
    code, message = status_of(start(client).receive)
    assert (code, "does not match its digest" in message) == ("INTERNAL", True)
    eventually(lambda: "snapshot_taken" in member.log.read_text().partition("snapshot_damaged")[2])
    assert b"original value" in read_rest(start(client))


@pytest.mark.long
def test_member_without_a_quorum_sends_its_state(tmp_path: Path) -> None:
    with shared_cluster(tmp_path, "a", "b") as pair:
        leader, follower = pair.by_role()
        with frozen(follower), EtcdClient(leader.client_url) as client:
            assert is_intact(read_rest(start(client)))


def test_export_rejects_bad_arguments_and_keeps_existing_files(cluster: SharedCluster, tmp_path: Path) -> None:
    shell, backup, target = Shell.of(cluster.cluster), tmp_path / "backup", tmp_path / "etcd.db"
    shell.output("snapshot", "save", backup)
    content = backup.read_bytes()
    (tmp_path / "truncated").write_bytes(content[: len(content) // 2])
    target.write_bytes(b"earlier export")
    for source, destination, cause in (
        (backup, backup, b"is the backup itself"),
        (tmp_path / "truncated", target, b"truncated"),
        (tmp_path / "missing", target, b"missing cannot be read"),
        (backup, "/dev/full", b"/dev/full cannot be written: No space left"),
    ):
        result = shell.run("snapshot", "export", source, destination)
        assert result.returncode != 0
        assert cause in result.stderr
    assert (backup.read_bytes(), target.read_bytes()) == (content, b"earlier export")
    assert {path.name for path in tmp_path.iterdir()} == {"backup", "truncated", "etcd.db"}


def test_custom_state_machine_cannot_be_exported(tmp_path: Path) -> None:
    options = ["--machine", f"{board_machine.__file__}:Board"]
    with shared_cluster(tmp_path, "a", options=options) as custom, EtcdClient(custom.urls[0]) as client:
        code, message = status_of(start(client).receive)
        assert (code, "custom state machine, so use `oarlock snapshot save`" in message) == ("UNIMPLEMENTED", True)
        shell = Shell.of(custom.cluster)
        result = shell.run("snapshot", "export", "-", tmp_path / "etcd.db", stdin=shell.output("snapshot", "save", "-"))
    assert (result.returncode, b"only the key-value store can be exported" in result.stderr) == (1, True)
    assert not (tmp_path / "etcd.db").exists()
