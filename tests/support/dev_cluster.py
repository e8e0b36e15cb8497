"""Runs `oarlock dev` for the tests of its playground."""

import contextlib
import re
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
from tests.support.process_cluster import OARLOCK, free_ports
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 120


@dataclass
class DevCluster:
    """A running `oarlock dev`. `http` sends requests to its playground, and `port` is its first client port."""

    process: subprocess.Popen[bytes]
    directory: Path
    port: int
    http: httpx.Client

    @property
    def output(self) -> str:
        return (self.directory / "terminal").read_text()

    @property
    def url(self) -> str:
        return str(self.http.base_url).rstrip("/")

    def until[T](self, condition: Callable[[], T]) -> T:
        """Returns the first true result of `condition`."""

        def check() -> T:
            result = condition()
            assert result or self.process.poll() is None, self.output
            return result

        return wait_until(check, lambda: self.output, seconds=PATIENCE_SECONDS, interval=0.1)

    def state(self) -> dict[str, Any]:
        return self.http.get("/playground").raise_for_status().json()

    def processes(self) -> dict[str, str]:
        return {member["name"]: member["process"] for member in self.state()["members"]}

    def leader(self, *, other_than: str = "") -> str:
        return self.until(lambda: (name := self.state()["leader"]) != other_than and name)

    def act(self, member: str, action: str) -> None:
        response = self.http.post(f"/playground/members/{member}/{action}")
        assert response.status_code == 200, response.text

    def wait_until_running(self) -> None:
        self.until(lambda: set(self.processes().values()) == {"running"})
        self.leader()

    def enable_authentication(self) -> str:
        """Returns an administrator's token. The cluster must not use TLS."""
        headers = {"authorization": f"Bearer {(self.directory / 'data/token').read_text().strip()}"}
        url = f"http://127.0.0.1:{self.port + 1}/admin/access"
        token = self.http.post(url, json={"enabled": True}, headers=headers).raise_for_status().json()["token"]
        self.until(lambda: self.http.get("/console/settings.json").json()["needs_token"])
        return token


def free_dev_port() -> int:
    """Returns a value for --port at which the ports of three members and the console are free."""
    while True:
        (port,) = free_ports(1)
        with contextlib.suppress(OSError):
            for offset in (1, 2, 9, 10, 11, 12, 20, 21, 22):
                socket.create_server(("127.0.0.1", port + offset)).close()
            return port


@contextlib.contextmanager
def dev_cluster(
    directory: Path, *options: str, port: int = 0, program: Sequence[str] = OARLOCK
) -> Iterator[DevCluster]:
    port = port or free_dev_port()
    command = [*program, "dev", "--dir", str(directory / "data"), "--port", str(port), *options]
    with (directory / "terminal").open("wb") as out:
        process = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    try:
        with httpx.Client(trust_env=False, timeout=PATIENCE_SECONDS) as http:
            running = DevCluster(process, directory, port, http)
            running.until(lambda: " leads the cluster" in running.output)
            http.base_url = re.findall(r"Web console: (\S+)/console/", running.output)[0]
            yield running
            assert "Traceback" not in running.output
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)
