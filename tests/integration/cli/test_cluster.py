"""A cluster without Kubernetes, with the commands alone, as a person would make one: three `serve` members, a fourth
and a fifth join, two leave, one is replaced; keys are written and read, and a backup is saved on the way."""

import json
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import httpx
import pytest
from tests.integration.cli.support import PATIENCE_SECONDS, Shell, running, wait_for_startup
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP, free_ports

BOOTSTRAP = "create one with `oarlock cluster bootstrap`, or point --peer at a member of an existing cluster"


@pytest.mark.long
def test_cluster_scales_from_three_to_five_and_back_with_the_cli_alone(tmp_path: pathlib.Path) -> None:
    with running(tmp_path, 6) as members:
        oarlock = Shell(tmp_path, members[:3])
        oarlock(*OPEN_BOOTSTRAP, "--peer", members[0].peer_url, "--min-voters", "3")
        ids = {}
        for member in members[1:3]:
            ids[member.name] = oarlock("member", "add", member.peer_url)
        assert len(oarlock.voters()) == 3

        assert oarlock("put", "app/config", "one", "--create") == "1"
        assert oarlock("put", "app/config", "--if-match", "1", stdin="two\nlines") == "2"
        assert oarlock("get", "app/config") == "two\nlines"
        assert oarlock.fails("put", "app/config", "late", "--if-match", "1")[0] == 1
        for i in range(5):
            oarlock("put", f"many/{i:02}", str(i), "--idempotency-key", f"k{i}")

        for member in members[3:5]:
            ids[member.name] = oarlock("member", "add", member.peer_url)
        assert len(oarlock.voters()) == 5
        assert ids["m4"] in oarlock.voters()
        oarlock("member", "transfer", ids["m5"])
        listed = oarlock("member", "list")
        assert next(line for line in listed.splitlines() if line.startswith(ids["m5"])).split()[2] == "yes"
        assert oarlock("member", "status").count("Participating") == 5
        sizes = json.loads(oarlock("member", "defragment", members[0].peer_url, "--json"))
        assert 0 < sizes["after_bytes"] < sizes["before_bytes"]

        first = next(v for v in oarlock.voters() if v.startswith("m1-"))
        oarlock("member", "remove", ids["m5"])  # the leader itself
        oarlock("member", "remove", first)
        again = oarlock("member", "reset", first, members[0].peer_url)
        assert again.startswith("m1-")
        assert again != first
        assert oarlock("member", "reset", first, members[0].peer_url) == again  # the same request, the same answer
        assert oarlock.voters() == sorted([ids["m2"], ids["m3"], ids["m4"]])
        assert "is not a member" in oarlock.fails("member", "remove", "m9-0123456789abcdef")[1]
        assert members[0].stop() == 0
        assert members[4].stop() == 0

        oarlock.environment["OARLOCK_PEERS"] = ",".join(m.peer_url for m in members[1:4])
        oarlock.environment["OARLOCK_ENDPOINTS"] = ",".join(m.client_url for m in members[1:4])
        members[1].kill()
        assert "is already a voter" in oarlock.fails("member", "replace", ids["m2"], members[2].peer_url)[1]
        new = oarlock("member", "replace", ids["m2"], members[5].peer_url)
        assert oarlock.voters() == sorted([new, ids["m3"], ids["m4"]])

        for member in (members[2], members[3], members[5]):  # read through each of those that are left
            assert oarlock("list", "many/", "--count", "-e", member.client_url) == "5"
            assert oarlock("get", "app/config", "-e", member.client_url) == "two\nlines"
        assert oarlock("list", "many/", "-n", "2") == "many/00\t0\nmany/01\t1"
        oarlock("delete", "many/00")
        assert oarlock.fails("get", "many/00")[0] == 1
        oarlock("snapshot", "save", str(tmp_path / "backup"))
        assert (tmp_path / "backup").stat().st_size > 0


def test_common_mistakes_fail_immediately_with_a_specific_message(tmp_path: pathlib.Path) -> None:
    """By real members: each port knows what it is not."""
    with running(tmp_path, 2) as members:
        oarlock = Shell(tmp_path, members[:1])
        one, two = members
        (tmp_path / "other").write_text("another")
        idle = f"{one.peer_url} is Idle and does not belong to a cluster yet"
        assert oarlock.fails("member", "add", two.peer_url) == (1, f"error: {idle}: {BOOTSTRAP}\n")
        oarlock(*OPEN_BOOTSTRAP)
        _until_written(oarlock)
        wrong = {
            ("get", "a", "-e", one.peer_url): f"{one.peer_url} is a member's peer URL",
            ("put", "a", "b", "-e", one.ops_url): f"{one.ops_url} is the wrong port of a member",
            ("snapshot", "save", str(tmp_path / "x"), "-e", one.peer_url): f"{one.peer_url} is a member's peer URL",
            ("member", "list", "--peer", one.client_url): f"{one.client_url} is the wrong port of a member",
            ("member", "add", two.ops_url): f"{two.ops_url} is the wrong port of a member",
            ("member", "list", "--token-file", str(tmp_path / "other")): f"rejected the token in {tmp_path}/other",
            ("member", "transfer", "m1"): "m1 is not a node ID: that member's node ID is m1-",
            ("member", "replace", "m1", two.peer_url): "m1 is not a node ID: that member's node ID is m1-",
        }
        for arguments, sentence in wrong.items():
            code, stderr = oarlock.fails(*arguments)
            assert (code, sentence in stderr) == (1, True), stderr
        code, stderr = oarlock.fails("member", "reset", "m2", two.peer_url)
        assert (code, f"m2 is not a node ID: the member at {two.peer_url} has the node ID m2-" in stderr) == (
            2,
            True,
        ), stderr


def test_result_that_cannot_be_printed_is_not_reported_as_a_failed_write(tmp_path: pathlib.Path) -> None:
    with running(tmp_path, 1) as members:
        oarlock = Shell(tmp_path, members)
        oarlock(*OPEN_BOOTSTRAP)
        _until_written(oarlock)
        for arguments, code in ((("put", "b", "done"), 3), (("get", "b"), 1), (("member", "list"), 1)):
            with open("/dev/full", "wb") as full:
                command = [*OARLOCK, *arguments]
                done = subprocess.run(
                    command, env=oarlock.environment, stdout=full, stderr=subprocess.PIPE, check=False
                )
            assert (done.returncode, done.stderr.count(b"No space left on device")) == (code, 1), done.stderr
        assert oarlock("get", "b") == "done"


def test_member_exits_with_0_on_sigterm_and_sigint_and_keeps_its_data(tmp_path: pathlib.Path) -> None:
    with running(tmp_path, 1) as members:
        oarlock = Shell(tmp_path, members)
        oarlock(*OPEN_BOOTSTRAP)
        _until_written(oarlock)
        assert members[0].stop() == 0
        members[0].start()
        wait_for_startup(members[0])
        assert "once" in oarlock("list")
        members[0].signal(signal.SIGINT)
        assert members[0].process is not None
        assert members[0].process.wait(20) == 0


def _until_written(oarlock: Shell) -> None:
    oarlock("put", "a", "once", "--idempotency-key", "k")


def test_locked_directory_and_port_in_use_fail_without_a_traceback(tmp_path: pathlib.Path) -> None:
    with running(tmp_path, 1) as members:
        serve = [*OARLOCK, "serve", "--name", "m1", "--data-dir", str(members[0].directory)]
        serve += ["--cluster-token-file", str(tmp_path / "token")]
        client, peer, ops = free_ports(3)
        apart = ["--listen-client", f"127.0.0.1:{client}", "--listen-peer", f"127.0.0.1:{peer}"]
        apart += ["--listen-ops", f"127.0.0.1:{ops}"]
        second = subprocess.run([*serve, *apart], capture_output=True, text=True, timeout=30, check=False)
        assert (second.returncode, "Traceback" in second.stderr) == (1, False)
        assert "cannot be used" in second.stderr
        taken = [*serve, *apart[:-1], f"127.0.0.1:{members[0].ports[0]}"]
        third = subprocess.run(taken, capture_output=True, text=True, timeout=30, check=False)
        assert (third.returncode, "Traceback" in third.stderr) == (1, False)
        assert f"cannot listen on 127.0.0.1:{members[0].ports[0]}" in third.stderr


@pytest.mark.slow
def test_dev_forms_a_cluster_reuses_its_data_and_leaves_no_process_behind(tmp_path: pathlib.Path) -> None:
    port = _port_for_dev()
    command = [*OARLOCK, "dev", "--dir", str(tmp_path / "dev"), "--port", str(port)]
    with _dev(command, tmp_path / "first") as (process, output):
        pids = [int(line.split("pid")[1].split()[0]) for line in output if " pid " in line]
        assert len(pids) == 3
        put = httpx.put(f"http://127.0.0.1:{port + 10}/v1/kv/a", content=b"kept", timeout=20, trust_env=False)
        assert put.status_code == 201
        beside = subprocess.run([*OARLOCK, "dev", "--port", str(port)], capture_output=True, text=True, timeout=60)
        assert (beside.returncode, "--port" in beside.stderr) == (1, True), beside.stderr
        process.send_signal(signal.SIGINT)
        assert process.wait(40) == 0
    assert not any(_alive(pid) for pid in pids)
    port += 10  # Now m1 has the earlier ports of m2, and m2 has those of m3.
    with _dev([*command[:-1], str(port)], tmp_path / "second") as (process, output):
        pids = [int(line.split("pid")[1].split()[0]) for line in output if " pid " in line]
        got = httpx.get(f"http://127.0.0.1:{port + 20}/v1/kv/a", timeout=20, trust_env=False)
        assert got.content == b"kept"
        members = httpx.get(f"http://127.0.0.1:{port}/v1/cluster", trust_env=False).json()["members"]
        assert sorted(one["client_url"] for one in members) == [f"http://127.0.0.1:{port + 10 * i}" for i in range(3)]
        process.kill()  # without a chance to stop them: they end with it all the same
        process.wait()
        end = time.monotonic() + PATIENCE_SECONDS
        while any(_alive(pid) for pid in pids):
            assert time.monotonic() < end, "members outlived their parent"
            time.sleep(0.05)


@pytest.mark.long
def test_dev_adds_a_member_on_the_earlier_ports_of_another_member(tmp_path: pathlib.Path) -> None:
    port, command = _port_for_dev(), [*OARLOCK, "dev", "--dir", str(tmp_path / "dev")]
    with _dev([*command, "--members=1", f"--port={port + 10}"], tmp_path / "first"):
        httpx.put(f"http://127.0.0.1:{port + 10}/v1/kv/a", content=b"kept", timeout=20, trust_env=False)
    with _dev([*command, "--members=2", f"--port={port}"], tmp_path / "second"):
        assert httpx.get(f"http://127.0.0.1:{port + 10}/v1/kv/a", timeout=20, trust_env=False).content == b"kept"


@pytest.mark.long
def test_dev_starts_members_again_that_die_while_the_cluster_forms(tmp_path: pathlib.Path) -> None:
    home, port = tmp_path / "dev", _port_for_dev()
    log = tmp_path / "log"
    with log.open("wb") as out:
        process = subprocess.Popen([*OARLOCK, "dev", "--dir", str(home), "--port", str(port)], stdout=out, stderr=out)
    try:
        _kill(process, "m2", lambda: (home / "m2.log").exists())  # before it answers
        _kill(process, "m1", lambda: b'"cluster_id":"dev+' in (home / "m1/identity").read_bytes())  # all by itself yet
        end = time.monotonic() + 3 * PATIENCE_SECONDS
        while " leads the cluster" not in log.read_text():
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < end, log.read_text()
            time.sleep(0.05)
        assert log.read_text().count("was killed by SIGKILL") == 2
        cluster = httpx.get(f"http://127.0.0.1:{port}/v1/cluster", trust_env=False).json()
        assert [member["voter"] for member in cluster["members"]] == [True] * 3
    finally:
        process.terminate()
        assert process.wait(40) == 0


def _kill(parent: subprocess.Popen[bytes], name: str, ready: Callable[[], bool]) -> None:
    """kill -9 for the member `name` below `parent`, as soon as `ready`."""
    end = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < end:
        for pid in pathlib.Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text().split():
            with suppress(OSError):
                if f"\0--name\0{name}\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_text() and ready():
                    os.kill(int(pid), signal.SIGKILL)
                    return
        time.sleep(0.002)
    pytest.fail(f"{name} was not there to be killed")


@contextmanager
def _dev(command: list[str], log: pathlib.Path) -> Iterator[tuple[subprocess.Popen[bytes], list[str]]]:
    """Runs it until it shows who leads."""
    with log.open("wb") as out:
        process = subprocess.Popen(command, stdout=out, stderr=out, stdin=subprocess.DEVNULL)
    try:
        end = time.monotonic() + PATIENCE_SECONDS
        while " leads the cluster" not in log.read_text():
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < end, log.read_text()
            time.sleep(0.05)
        yield process, log.read_text().splitlines()
    finally:
        if process.poll() is None:
            process.terminate()
            process.wait(40)


def _port_for_dev() -> int:
    """Room for three members at distances of ten. Nobody else takes ports in so regular a pattern."""
    for _ in range(50):
        port = free_ports(1)[0]
        if port < 65_000:
            return port
    pytest.fail("no port with room behind it")


def _alive(pid: int) -> bool:
    try:
        status = pathlib.Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return status.rpartition(")")[2].split()[0] != "Z"
