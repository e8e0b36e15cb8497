"""Deploys manifests/samples/application.yaml, and runs a Python client without arguments in its Pod."""

import contextlib
import json
import subprocess
from collections.abc import Iterator

from tests.e2e.cluster import ROOT
from tests.e2e.raftcluster import RaftCluster

SAMPLE = ROOT / "manifests/samples/application.yaml"
NAME = "web"  # This is the name of the sample's RaftUser, Secret and Deployment.
WRITER = """
import json, select, sys
from oarlock.client import Client, Error

key, written, errors = sys.argv[1], 0, []
with Client() as client:
    client.put(key, "first")
    print("started", flush=True)
    while not select.select([sys.stdin], [], [], 0.05)[0]:
        try:
            client.put(key, str(written))
            assert client.get(key).value == str(written).encode()
            written += 1
        except Error as error:
            errors.append(repr(error))
    client.put(key, "last")
print(json.dumps({"written": written, "errors": errors}))
"""


def deploy(cluster: RaftCluster) -> None:
    """Applies the sample in the cluster's namespace, and waits for it. The cluster's name must be `three`."""
    where = ("-n", cluster.namespace)
    cluster.kube.kubectl("apply", *where, "-f", SAMPLE)
    cluster.kube.kubectl("wait", f"raftuser/{NAME}", *where, "--for=condition=Ready", "--timeout=90s")
    cluster.kube.kubectl("rollout", "status", f"deployment/{NAME}", *where, "--timeout=120s")


def in_pod(cluster: RaftCluster, *command: str) -> tuple[str, ...]:
    """Returns the arguments of kubectl that run a command in the application's Pod."""
    return "exec", "-i", "-n", cluster.namespace, f"deployment/{NAME}", "--", *command


def writable_key(cluster: RaftCluster) -> str:
    return f"{cluster.kube.get('raftuser', NAME, '-n', cluster.namespace)['spec']['write'][0]}written"


@contextlib.contextmanager
def writing(cluster: RaftCluster) -> Iterator[None]:
    """Keeps one `Client()` writing and reading in the application's Pod during the block. No call may fail."""
    with running_writer(cluster.kube.command(*in_pod(cluster, "python3", "-c", WRITER, writable_key(cluster)))):
        yield


@contextlib.contextmanager
def running_writer(command: list[str]) -> Iterator[None]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "started\n", "the first write failed"
            yield
            output, _ = process.communicate("stop\n", timeout=60)
        finally:
            process.kill()
    assert process.returncode == 0, "the client has crashed, or its last write failed"
    result = json.loads(output)
    print(f"The application wrote {result['written']} times, and {len(result['errors'])} calls failed.", flush=True)
    assert result["errors"] == []
    assert result["written"]
