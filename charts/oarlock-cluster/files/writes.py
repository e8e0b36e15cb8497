"""The chart's `helm test`, which waits for the cluster to be Available and then writes and reads a key.

A custom state machine has no keys, so the test only checks that it responds through the Service.

The values do not show whether the cluster uses TLS or authentication, so the test reads that from the RaftCluster. It
also reads the CA and the token through the API. They may not exist when the Pod starts, and the kubelet can take more
than a minute to fill an optional volume.
"""

import base64
import os
import pathlib
import secrets
import ssl
import subprocess
import sys
import tempfile
import time
from typing import Any

import httpx

API_SERVER = "https://kubernetes.default.svc/"
MOUNT = pathlib.Path("/var/run/secrets/kubernetes.io/serviceaccount")
CERTIFICATE = pathlib.Path("/certificate")
SECONDS = 200.0  # less than the 5-minute timeout of `helm test`
SERVICE_SECONDS = 15.0  # for each of the three commands; together with SECONDS, still less than 5 minutes
KEY = "helm-test"
CUSTOM_MACHINE = "this cluster runs the state machine"


class CustomMachine(Exception):
    """The cluster runs a custom state machine instead of the key-value store."""


class NotReady(Exception):
    """The test has to wait. The message gives the reason."""


def read_object(api: httpx.Client, path: str) -> Any:
    """Raises NotReady if the object cannot be read."""
    try:
        response = api.get(path)
    except httpx.HTTPError as error:
        raise NotReady(f"{path}: {error}") from None
    if response.status_code != 200:
        raise NotReady(f"{path}: {response.status_code} {response.text.strip()[:300]}")
    return response.json()


def check_available(cluster: Any, fields: tuple[str, ...]) -> None:
    """Raises NotReady unless the current generation of the RaftCluster is Available.

    Exits the program if the spec lacks one of `fields`. With client-side apply, an older CRD drops unknown fields.
    """
    if missing := [field for field in fields if field not in cluster.get("spec", {})]:
        print(f"The values set {missing[0]}, but the RaftCluster lacks it. Upgrade the operator and then this release.")
        sys.exit(1)
    status = cluster.get("status", {})
    if status.get("observedGeneration") != cluster["metadata"]["generation"]:
        raise NotReady("the operator has not reconciled the current spec yet; check that the operator is running")
    available = next((one for one in status.get("conditions", []) if one["type"] == "Available"), None)
    if available is None:
        raise NotReady("the RaftCluster has no Available condition yet")
    if available["status"] != "True":
        raise NotReady(f"{available['reason']}: {available['message']}")


def prepare_client(api: httpx.Client, namespace: str, name: str, cluster: Any) -> str | None:
    """Sets the variables of the `oarlock` command, and returns the Service's URL. Raises NotReady.

    Returns None if the members require a client certificate, and the test has none.
    """
    status, objects = cluster["status"], f"api/v1/namespaces/{namespace}"
    settings = status.get("security") or cluster.get("spec", {})  # An operator before 0.8 reports no security.
    tls = settings.get("tls", {"mode": "Off"})
    if tls["mode"] != "Off":
        authority = pathlib.Path(tempfile.gettempdir(), "cluster-ca.crt")
        authority.write_text(read_object(api, f"{objects}/configmaps/{name}-ca")["data"]["ca.crt"])
        os.environ["OARLOCK_CA_FILE"] = str(authority)
    if settings.get("auth", {}).get("enabled") or status.get("authLeftEnabled"):
        token = read_object(api, f"{objects}/secrets/{name}-client-admin")["data"]["token"]
        os.environ["OARLOCK_CLIENT_TOKEN"] = base64.b64decode(token).decode().strip()
    elif "clientCA" in tls and tls["clientCA"].get("enabled", True):
        if not CERTIFICATE.exists():
            return None
        os.environ["OARLOCK_CERT_FILE"] = str(CERTIFICATE / "tls.crt")
        os.environ["OARLOCK_KEY_FILE"] = str(CERTIFICATE / "tls.key")
    return f"{'http' if tls['mode'] == 'Off' else 'https'}://{name}.{namespace}.svc:2379"


def wait_for_service(namespace: str, name: str, fields: tuple[str, ...]) -> str | None:
    """Returns the result of `prepare_client` once the cluster is Available. Exits the program if it never is."""
    context = ssl.create_default_context(cafile=str(MOUNT / "ca.crt"))
    # Python rejects certificates without key identifiers, which many clusters use. All other checks still apply.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    headers = {"Authorization": f"Bearer {(MOUNT / 'token').read_text()}"}
    deadline = time.monotonic() + SECONDS
    with httpx.Client(base_url=API_SERVER, verify=context, headers=headers, timeout=5, trust_env=False) as api:
        while True:
            try:
                cluster = read_object(api, f"apis/oarlock.dev/v1alpha1/namespaces/{namespace}/raftclusters/{name}")
                check_available(cluster, fields)
                return prepare_client(api, namespace, name, cluster)
            except NotReady as why:
                if time.monotonic() > deadline:
                    print(f"RaftCluster {namespace}/{name} is not Available: {why}")
                    sys.exit(1)
            time.sleep(1)


def oarlock(*arguments: str) -> str:
    """Runs an `oarlock` command and returns its output. Exits the program if the command keeps failing.

    The command is retried for a while, because a new Service takes time to reach kube-proxy on every Node. It must
    therefore be safe to run twice.
    """
    deadline = time.monotonic() + SERVICE_SECONDS
    while True:
        done = subprocess.run(["oarlock", *arguments], capture_output=True, text=True)
        if done.returncode == 0:
            return done.stdout
        if CUSTOM_MACHINE in done.stderr:
            raise CustomMachine
        print(done.stderr.strip(), flush=True)
        if time.monotonic() > deadline:
            sys.exit(f"`oarlock {arguments[0]}` did not succeed within {SERVICE_SECONDS:.0f} s")
        time.sleep(1)


def main(namespace: str, name: str, *fields: str) -> int:
    service = wait_for_service(namespace, name, fields)
    if service is None:
        print(f"RaftCluster {namespace}/{name} is Available. To test a write too, set test.certificateSecretName")
        return 0
    key, value = f"{KEY}/{secrets.token_hex(8)}", secrets.token_hex(16)
    try:
        oarlock("put", key, value, "--endpoint", service)
    except CustomMachine:
        print(f"RaftCluster {namespace}/{name} is Available, and its custom state machine responds at {service}")
        return 0
    try:
        read = oarlock("get", key, "--endpoint", service)
    finally:
        oarlock("delete", key, "--endpoint", service)
    if read.strip() != value:
        print(f"wrote {value!r} to {key}, but read back {read!r}")
        return 1
    print(f"RaftCluster {namespace}/{name} is Available, and a test key was written and read back through {service}")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
