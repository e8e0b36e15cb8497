"""Runs `oarlock archive` as real processes."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import httpx
from tests.support import fork_server
from tests.support.process_cluster import free_ports
from tests.support.waiting import wait_until


class ArchiverProcess:
    def __init__(self, url: object, root: Path, environment: dict[str, str], *options: str) -> None:
        """`environment` names the peers and the token file."""
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.log = root / f"archiver-{self.address}.log"
        self._command = ["archive", "run", str(url), "--listen", self.address, "--json", *options]
        self._environment = {**environment, "TMPDIR": str(root)}

    def start(self) -> None:
        with self.log.open("ab") as log, open(os.devnull) as nothing:
            self.process = fork_server.Forked(self._command, (nothing, log, log), self._environment)

    def kill(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()

    def stop(self) -> int:
        self.process.terminate()
        return self.process.wait(60)

    def get(self, path: str) -> httpx.Response:
        assert self.process.poll() is None, self.log.read_text()
        return httpx.get(f"http://{self.address}{path}", trust_env=False, verify=False)

    def wait_for(self, condition, seconds: float = 90) -> dict:
        """Returns the first status that meets the condition."""

        def matching():
            status = self.get("/status").json()
            return condition(status) and status

        return wait_until(matching, self.log.read_text, seconds=seconds, interval=0.1, ignore=(httpx.HTTPError,))

    def catch_up(self, seconds: float = 90) -> dict:
        """Waits until the present moment can be restored."""
        now = datetime.now(UTC)
        return self.wait_for(lambda s: s["latest_time"] and datetime.fromisoformat(s["latest_time"]) > now, seconds)

    def events(self, name: str) -> list[dict]:
        lines = [json.loads(line) for line in self.log.read_text().splitlines() if line.startswith("{")]
        return [line for line in lines if line.get("event") == name]


@contextmanager
def archiving(url: object, root: Path, environment: dict[str, str], *options: str) -> Iterator[ArchiverProcess]:
    archiver = ArchiverProcess(url, root, environment, *options)
    archiver.start()
    try:
        yield archiver
    finally:
        archiver.kill()
    assert "Traceback" not in archiver.log.read_text(), archiver.log.read_text()
