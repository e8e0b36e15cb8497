"""Runs a real etcd 3.7 on loopback, to compare Oarlock with it.

The server is part of the program that tools/kube/build.sh builds, so CI does not compile it a second time.
"""

import contextlib
import functools
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
from tests.support.process_cluster import free_ports
from tools.checks.conform import ROOT

START_SECONDS = 60


@dataclass(frozen=True)
class RealEtcd:
    endpoint: str  # HOST:PORT, which serves gRPC and the JSON gateway

    @property
    def url(self) -> str:
        return f"http://{self.endpoint}"


@functools.cache
def command() -> tuple[str, ...]:
    """Returns the command that runs etcd, and builds the program if necessary. Raises CalledProcessError."""
    built = subprocess.run(["bash", ROOT / "tools/kube/build.sh"], check=True, stdout=subprocess.PIPE, text=True)
    return f"{built.stdout.strip()}/kt", "etcd"


@contextlib.contextmanager
def running(directory: Path, *flags: str, program: tuple[str, ...] = ()) -> Iterator[RealEtcd]:
    """Runs a one-member cluster with these additional flags. `program` selects a different version of etcd.

    Its log is in `directory`, and its data is in `directory / "data"`, which may hold a restored snapshot.
    """
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    directory.mkdir(parents=True, exist_ok=True)
    arguments = [f"--data-dir={directory / 'data'}", "--name=etcd", f"--initial-cluster=etcd={peer}"]
    arguments += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    arguments += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", "--unsafe-no-fsync"]
    log = directory / "etcd.log"
    with log.open("ab") as output:
        process = subprocess.Popen([*(program or command()), *arguments, *flags], stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + START_SECONDS
        while not is_healthy(client):
            assert process.poll() is None, f"etcd exited:\n{log.read_text()[-4000:]}"
            assert time.monotonic() < deadline, f"etcd did not become healthy:\n{log.read_text()[-4000:]}"
            time.sleep(0.1)
        yield RealEtcd(client.removeprefix("http://"))
    finally:
        process.kill()
        process.wait()


def is_healthy(url: str) -> bool:
    try:
        return httpx.get(f"{url}/health", trust_env=False, verify=False).is_success
    except httpx.TransportError:
        return False
