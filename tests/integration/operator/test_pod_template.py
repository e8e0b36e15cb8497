"""The container of the pod template, run as the kubelet would run it, with these sources and the previous release."""

import contextlib
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial

import httpx
import pytest
from tests.operator.member_settings import extreme_settings
from tests.operator.resources.support import cluster
from tests.support import releases
from tests.support.process_cluster import PROGRAM, free_ports
from tests.support.waiting import wait_until

from oarlock_operator import names
from oarlock_operator.resources.statefulset import build_template

pytestmark = pytest.mark.slow

TOKEN, NEXT = "first-token-" * 4, "second-token-" * 4
CURRENT = "current"


class Pod:
    """A pod of the template that was rendered for the namespace `default`. `root` stands for its file system."""

    def __init__(self, root: pathlib.Path, version: str, namespace: str, **settings: object):
        self.root, self.secret = root, root / "secret"
        python = [sys.executable] if version == CURRENT else releases.python(version, root / "sources")
        # A user's variable with the customary name must have no effect on the check of the namespace.
        spec = cluster(pod={"env": [{"name": "POD_NAMESPACE", "value": "default"}]}, **settings)
        (container,) = build_template(spec, "image").body["spec"]["containers"]
        self.secret.mkdir()
        (self.secret / "token").write_text(TOKEN)
        for mount in container["volumeMounts"]:
            if mount["name"] == "token":
                path = root / mount["mountPath"].lstrip("/")
                path.parent.mkdir(parents=True, exist_ok=True)
                path.symlink_to(self.secret)
        self.ports = dict(zip((names.CLIENT_PORT, names.PEER_PORT, names.OPS_PORT), free_ports(3), strict=True))
        fields = {"metadata.name": "demo-0", "metadata.uid": "uid", "metadata.namespace": namespace}
        fields["status.podIP"] = "127.0.0.1"
        self.variables = {
            one["name"]: self._local(one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]])
            for one in container["env"]
        }
        arguments = [re.sub(r"\$\((\w+)\)", lambda found: self.variables[found[1]], one) for one in container["args"]]
        self.command = [*python, *PROGRAM, *map(self._local, arguments)]

    def _local(self, text: str) -> str:
        text = re.sub(r":(23\d\d)$", lambda found: f":{self.ports[int(found[1])]}", text)
        return re.sub(r"/etc/oarlock|/data$", lambda found: f"{self.root}{found[0]}", text)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        process = subprocess.Popen(self.command, env=os.environ | self.variables)
        try:
            eventually(lambda: process.poll() is not None or self.accepts(TOKEN))
            assert process.poll() is None
            yield
        finally:
            process.kill()
            process.wait()

    def accepts(self, token: str) -> bool:
        url = f"http://127.0.0.1:{self.ports[names.PEER_PORT]}/admin/status"
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(url, headers={"authorization": f"Bearer {token}"}, trust_env=False).is_success
        return False


eventually = partial(wait_until, seconds=60, interval=0.1)


VERSIONS = [releases.NEWEST, CURRENT]


@pytest.mark.ci_cases(CURRENT)
@pytest.mark.parametrize("version", VERSIONS)
def test_a_member_starts_and_listens(tmp_path: pathlib.Path, version: str, capfd: pytest.CaptureFixture[str]) -> None:
    pod = Pod(tmp_path, version, "default", **extreme_settings("maximum"))
    hosts = ["127.0.0.1", "::1"] if socket.has_dualstack_ipv6() else ["127.0.0.1"]
    with pod.running():
        for host in hosts:
            for port in pod.ports.values():
                socket.create_connection((host, port), 10).close()
    assert (tmp_path / "etc/oarlock/token/token").read_text() == TOKEN, "commands in the pod read this file"
    assert '"info"' not in "".join(capfd.readouterr()), "spec.logLevel is error"


@pytest.mark.long
@pytest.mark.parametrize("version", VERSIONS)
def test_a_pod_that_was_copied_to_another_namespace_starts_no_member(tmp_path: pathlib.Path, version: str) -> None:
    pod = Pod(tmp_path, version, "staging")
    done = subprocess.run(pod.command, env=os.environ | pod.variables, capture_output=True, text=True, timeout=60)
    assert done.returncode != 0
    assert "/etc/oarlock/namespace/staging/token" in done.stderr
    assert not (tmp_path / "data").exists()


def test_a_member_receives_the_settings_of_the_spec(tmp_path: pathlib.Path, capfd: pytest.CaptureFixture[str]) -> None:
    timing = {"electionTimeoutMilliseconds": 2500, "heartbeatIntervalMilliseconds": 250}
    pod = Pod(tmp_path, CURRENT, "default", **timing, requestTimeoutMilliseconds=9000, maxConnections=70)
    with pod.running():
        assert pod.accepts(TOKEN)
    (event,) = (json.loads(line) for line in "".join(capfd.readouterr()).splitlines() if "member_started" in line)
    expected = {"election_timeout_ms": 2500, "heartbeat_ms": 250, "request_timeout_ms": 9000, "max_connections": 70}
    assert event.items() >= expected.items()


@pytest.mark.long
def test_a_token_is_rotated_through_both_mounts(tmp_path: pathlib.Path) -> None:
    pod = Pod(tmp_path, CURRENT, "default")
    with pod.running():
        (pod.secret / "next").write_text(NEXT)
        eventually(lambda: pod.accepts(NEXT))
        (pod.secret / "next").replace(pod.secret / "token")
        eventually(lambda: not pod.accepts(TOKEN))
        assert pod.accepts(NEXT)
