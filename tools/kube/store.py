"""Runs three Oarlock members on node 0 as the store of Kubernetes, as docs/etcd/clients.md describes.

The members run from this checkout. They listen on loopback addresses in the node's own network namespace, use TLS on
their client and peer ports, and require a client certificate.
"""

import datetime
import json
import pathlib
import secrets
import sys
import time
from collections.abc import Sequence
from typing import Any

from tools.kube.services import Services

from oarlock.cli.dev.ca import DevCa

HOSTS = {"m1": "127.0.0.11", "m2": "127.0.0.12", "m3": "127.0.0.13"}
ENDPOINTS = ",".join(f"https://{host}:2379" for host in HOSTS.values())
PEERS = {name: f"https://{host}:2380" for name, host in HOSTS.items()}
CLIENT = "kube-apiserver-etcd-client"
MAIN = ("-c", "from oarlock.cli import main; main()")
OARLOCK = (sys.executable, *MAIN)
START_SECONDS = 120


class OarlockStore:
    """The members' data, certificates and cluster token are in STATE/oarlock."""

    def __init__(self, state: pathlib.Path) -> None:
        self.directory = state / "oarlock"
        self.services = Services(state)
        self.ca = self.directory / "members/ca.pem"
        self.client_certificate = self.directory / f"clients/{CLIENT}.pem"
        self.client_key = self.directory / f"clients/{CLIENT}.key"
        self.token = self.directory / "token"

    @property
    def apiserver_flags(self) -> list[str]:
        files = {"cafile": self.ca, "certfile": self.client_certificate, "keyfile": self.client_key}
        return [f"--etcd-servers={ENDPOINTS}", *(f"--etcd-{name}={path}" for name, path in files.items())]

    def create(self, *bootstrap_options: object) -> None:
        """Starts the members and forms a cluster. node-init.sh waits for the file `ready` that this creates last."""
        self._write_credentials()
        for name in HOSTS:
            self.start_member(name)
        for name in HOSTS:
            self.await_probe(name, "live")
        # The client CA already admits only the API server's certificate.
        self.command("cluster", "bootstrap", "--no-auth", "--peer", ",".join(PEERS.values()), *bootstrap_options)
        for name in HOSTS:
            self.await_probe(name, "ready")
        (self.directory / "ready").touch()

    def start_member(self, name: str, python: Sequence[str] = (sys.executable,)) -> None:
        """`python` is the command that runs the member. It can select the sources of another commit."""
        host, own = HOSTS[name], self.directory / "members" / name
        options = ["--name", name, "--data-dir", self.directory / name, "--cluster-token-file", self.token]
        options += ["--listen-client", f"{host}:2379", "--listen-peer", f"{host}:2380", "--listen-ops", f"{host}:2381"]
        options += ["--tls-cert", f"{own}.pem", "--tls-key", f"{own}.key", "--tls-ca", self.ca]
        options += ["--tls-client-ca", self.directory / "clients/ca.pem", "--keep-revisions", "all"]
        self.services.start(name, *python, *MAIN, "serve", *options)

    def await_probe(self, name: str, probe: str) -> None:
        """Waits until the member's probe `live` or `ready` succeeds. Raises TimeoutError."""
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            try:
                self.services.run("curl", "-fsS", "--noproxy", "*", f"http://{HOSTS[name]}:2381/healthz/{probe}")
            except RuntimeError:
                time.sleep(0.3)
            else:
                return
        raise TimeoutError(f"the member {name} is not {probe}; see {self.services.log(name)}")

    def command(self, *arguments: object) -> str:
        """Runs an administrative command of `oarlock` on node 0, and returns its output."""
        return self.services.run(*OARLOCK, "--ca-file", self.ca, *arguments, "--token-file", self.token)

    def leader(self) -> str:
        """Returns the name of the leader with the highest term. Every member must be running."""
        statuses: dict[str, Any] = json.loads(
            self.command("member", "status", "--json", "-p", ",".join(PEERS.values()))
        )
        return max((statuses[url]["term"], name) for name, url in PEERS.items() if statuses[url]["role"] == "leader")[1]

    def _write_credentials(self) -> None:
        now = datetime.datetime.now(datetime.UTC)
        for owners in ("members", "clients"):
            (self.directory / owners).mkdir(parents=True)
        members = DevCa(self.directory / "members", now, "Oarlock members")
        for name, host in HOSTS.items():
            members.issue(name, [host])
        DevCa(self.directory / "clients", now, "Oarlock clients").issue(CLIENT, [CLIENT])
        self.token.write_text(secrets.token_hex(16))
