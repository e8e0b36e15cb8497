"""A real Kubernetes API server with a real etcd, on loopback: no root, no nodes; ready in a few seconds.

Rules of this module: ports are taken while nobody listens; what is started here ends with the test, by process id.
"""

import contextlib
import os
import pathlib
import secrets
import ssl
import subprocess
import time
from collections.abc import Sequence
from typing import Any

import httpx
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from tests.e2e.cluster import die_with_us
from tests.support.process_cluster import free_ports
from tools.kube.prepare import CA, kubeconfig

START_SECONDS = 180.0


class ApiServer:
    """`kubeconfig` is an administrator's. `binaries`: where tools/kube/build.sh put `kt`.

    If `store_flags` are given, kube-apiserver uses the store that they name, and no etcd is started.
    """

    def __init__(self, binaries: pathlib.Path, state: pathlib.Path, store_flags: Sequence[str] = ()) -> None:
        self.binaries, self.state = binaries, state
        self.port, self._etcd, etcd_peer = free_ports(3)
        self.url = f"https://127.0.0.1:{self.port}"
        self.kubeconfig = state / "admin.kubeconfig"
        self._token = secrets.token_hex(16)
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._credentials()
        tls = ssl.create_default_context(cafile=str(state / "pki/ca.crt"))
        bearer = {"Authorization": f"Bearer {self._token}"}
        self.http = httpx.Client(base_url=self.url, verify=tls, trust_env=False, headers=bearer, timeout=30)
        pki = state / "pki"
        self._arguments = {
            "etcd": [
                *("--name=kt", f"--data-dir={state}/etcd", "--unsafe-no-fsync", "--log-level=warn"),
                f"--listen-client-urls=http://127.0.0.1:{self._etcd}",
                f"--advertise-client-urls=http://127.0.0.1:{self._etcd}",
                f"--listen-peer-urls=http://127.0.0.1:{etcd_peer}",
                f"--initial-advertise-peer-urls=http://127.0.0.1:{etcd_peer}",
                f"--initial-cluster=kt=http://127.0.0.1:{etcd_peer}",
            ],
            "kube-apiserver": [
                *(store_flags or [f"--etcd-servers=http://127.0.0.1:{self._etcd}"]),
                "--bind-address=127.0.0.1",
                *(f"--secure-port={self.port}", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"),
                *(
                    "--service-cluster-ip-range=10.0.0.0/20,fd00::/112",
                    "--authorization-mode=RBAC",
                    "--profiling=false",
                ),
                "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",  # as on OpenShift
                # Nobody makes service accounts here, and a pod would be refused without one.
                *("--disable-admission-plugins=ServiceAccount", f"--token-auth-file={state}/tokens.csv"),
                *(f"--tls-cert-file={pki}/apiserver.crt", f"--tls-private-key-file={pki}/apiserver.key"),
                *(f"--client-ca-file={pki}/ca.crt", "--service-account-issuer=https://kubernetes.default.svc"),
                *(f"--service-account-key-file={pki}/sa.pub", f"--service-account-signing-key-file={pki}/sa.key"),
            ],
        }
        if store_flags:
            del self._arguments["etcd"]

    def _credentials(self) -> None:
        pki = self.state / "pki"
        CA(pki).issue("apiserver", "kube-apiserver", sans=["127.0.0.1"])
        key = rsa.generate_private_key(65537, 2048)
        own, plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        public = serialization.PublicFormat.SubjectPublicKeyInfo
        (pki / "sa.key").write_bytes(key.private_bytes(serialization.Encoding.PEM, own, plain))
        (pki / "sa.pub").write_bytes(key.public_key().public_bytes(serialization.Encoding.PEM, public))
        (self.state / "tokens.csv").write_text(f'{self._token},admin,admin,"system:masters"\n')
        kubeconfig(self.kubeconfig, self.url, pki, token=self._token)

    def start(self) -> None:
        """From the main thread, with which they end. After `stop` they come back with their data, where they were."""
        for component in self._arguments:
            self.run(component)

    def wait(self) -> None:
        """Until it is ready."""
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(httpx.TransportError):
                if self.http.get("/readyz").is_success:
                    return
            time.sleep(0.1)
        raise TimeoutError(f"it is not ready: see {self.state}/*.log")

    def make(self, path: str, manifest: dict[str, Any]) -> None:
        """By hand, past the operator's client; raises HTTPStatusError."""
        self.http.post(path, json=manifest).raise_for_status()

    def run(self, component: str, *arguments: str) -> None:
        """One of Kubernetes' components, until `stop`."""
        command = [str(self.binaries / "kt"), component, *(arguments or self._arguments[component])]
        quiet = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        with (self.state / f"{component}.log").open("ab") as log:
            self._running[component] = subprocess.Popen(
                command, stdout=log, stderr=log, env=quiet, preexec_fn=die_with_us
            )

    def signal(self, component: str, number: int) -> None:
        self._running[component].send_signal(number)

    def stop(self) -> None:
        """At once: etcd has written all that was acknowledged, as far as a process can lose it."""
        for process in self._running.values():
            process.kill()
        for process in self._running.values():
            process.wait()
        self._running.clear()
