"""Runs etcdctl's everyday commands against `oarlock dev`, the cluster of `make demo`."""

import contextlib
import json
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass

import httpx
import pytest
from tests.etcd.suites import programs
from tests.support.process_cluster import OARLOCK, free_ports


@dataclass(frozen=True)
class Etcdctl:
    """The endpoint is the only setting, because the test cannot use the default port."""

    port: int

    @contextlib.contextmanager
    def start(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        environment = {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{self.port}"}
        command = [programs.etcdctl(), *arguments]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *arguments: str) -> list[str]:
        with self.start(*arguments) as process:
            output, _ = process.communicate(timeout=60)
        assert process.returncode == 0
        return output.splitlines()

    def wait_for_keys(self, prefix: str, count: int) -> None:
        deadline = time.monotonic() + 60
        while json.loads(self.run("get", "--prefix", prefix, "-w", "json")[0]).get("count") != count:
            assert time.monotonic() < deadline, f"{prefix} did not get {count} keys"
            time.sleep(0.1)


def read_lines(process: subprocess.Popen[str], count: int) -> list[str]:
    return [process.stdout.readline().strip() for _ in range(count)]


@pytest.fixture
def etcdctl(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcdctl]:
    directory, (port,) = tmp_path_factory.mktemp("dev"), free_ports(1)
    output = directory / "output"
    with output.open("w") as log:
        command = [*OARLOCK, "dev", "--dir", directory / "data", "--port", str(port)]
        dev = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        while "curl" not in output.read_text():  # The examples are printed when the cluster is ready.
            assert dev.poll() is None, output.read_text()
            time.sleep(0.1)
        yield Etcdctl(port)
    finally:
        dev.terminate()
        dev.wait()


def test_everyday_commands_work_against_the_demo_cluster(etcdctl: Etcdctl) -> None:
    check_put_get_and_watch(etcdctl)
    check_lock(etcdctl)
    check_elect(etcdctl)
    check_member_list_and_endpoint_status(etcdctl)


def check_put_get_and_watch(etcdctl: Etcdctl) -> None:
    assert etcdctl.run("put", "greeting", "hello") == ["OK"]
    assert etcdctl.run("get", "greeting") == ["greeting", "hello"]
    assert httpx.get(f"http://127.0.0.1:{etcdctl.port}/v1/kv/greeting", trust_env=False).content == b"hello"
    with etcdctl.start("watch", "greeting", "--rev=1") as watch:
        assert read_lines(watch, 3) == ["PUT", "greeting", "hello"]
        etcdctl.run("put", "greeting", "goodbye")
        assert read_lines(watch, 3) == ["PUT", "greeting", "goodbye"]


def check_lock(etcdctl: Etcdctl) -> None:
    with etcdctl.start("lock", "printer") as holder:
        assert read_lines(holder, 1)[0].startswith("printer/")
        with etcdctl.start("lock", "printer", "/bin/echo", "acquired") as waiter:
            etcdctl.wait_for_keys("printer/", 2)
            assert waiter.poll() is None
            holder.send_signal(signal.SIGINT)
            assert (read_lines(waiter, 1), waiter.wait(), holder.wait()) == (["acquired"], 0, 0)


def check_elect(etcdctl: Etcdctl) -> None:
    with etcdctl.start("elect", "chair", "alice") as alice, etcdctl.start("elect", "--listen", "chair") as listener:
        assert read_lines(alice, 2)[1] == read_lines(listener, 2)[1] == "alice"
        with etcdctl.start("elect", "chair", "bob") as bob:
            etcdctl.wait_for_keys("chair/", 2)
            alice.send_signal(signal.SIGINT)
            assert read_lines(bob, 2)[1] == read_lines(listener, 2)[1] == "bob"


def check_member_list_and_endpoint_status(etcdctl: Etcdctl) -> None:
    members = [line.split(", ") for line in etcdctl.run("member", "list")]
    urls = {f"http://127.0.0.1:{etcdctl.port + offset}" for offset in (0, 10, 20)}
    assert {(member[1], member[4]) for member in members} == {("started", url) for url in urls}
    (line,) = etcdctl.run("endpoint", "status")
    assert line.split(", ")[1] in {member[0] for member in members}
    statuses = [each["Status"] for each in json.loads(etcdctl.run("endpoint", "status", "--cluster", "-w", "json")[0])]
    assert len({status["leader"] for status in statuses}) == 1
    assert sum(status["leader"] == status["header"]["member_id"] for status in statuses) == 1
