"""The chart's `helm test`, which waits for the cluster to be Available and then writes and reads a key.

A custom state machine has no keys, so the test only checks that it responds through the Service.
"""

import os
import pathlib
import secrets
import ssl
import subprocess
import sys
import time

import httpx

MOUNT = pathlib.Path("/var/run/secrets/kubernetes.io/serviceaccount")
SECONDS = 200.0  # less than the 5-minute timeout of `helm test`
SERVICE_SECONDS = 15.0  # for each of the three commands; together with SECONDS, still less than 5 minutes
KEY = "helm-test"
CUSTOM_MACHINE = "this cluster runs the state machine"


class CustomMachine(Exception):
    """The cluster runs a custom state machine instead of the key-value store."""


def unavailable(url: str, context: ssl.SSLContext, headers: dict[str, str], fields: tuple[str, ...]) -> str:
    """Returns why the current generation of the RaftCluster is not Available, or an empty string if it is.

    Exits the program if the spec lacks one of `fields`. With client-side apply, an older CRD drops unknown fields.
    Also exits if authentication is still enabled after spec.auth was removed, because the test then has no token.
    """
    try:
        told = httpx.get(url, verify=context, headers=headers, timeout=5, trust_env=False)
    except httpx.HTTPError as error:
        return f"{url}: {error}"
    if told.status_code != 200:
        return f"{url}: {told.status_code} {told.text.strip()[:300]}"
    cluster = told.json()
    if missing := [field for field in fields if field not in cluster.get("spec", {})]:
        print(f"The values set {missing[0]}, but the RaftCluster lacks it. Upgrade the operator and then this release.")
        sys.exit(1)
    status = cluster.get("status", {})
    if status.get("observedGeneration") != cluster["metadata"]["generation"]:
        return "the operator has not reconciled the current spec yet; check that the operator is running"
    if status.get("authLeftEnabled") and "auth" not in cluster.get("spec", {}):
        print("Removing auth.enabled has left authentication enabled. Set that value to true or false, and test again.")
        sys.exit(1)
    for condition in status.get("conditions", []):
        if condition["type"] == "Available":
            return "" if condition["status"] == "True" else f"{condition['reason']}: {condition['message']}"
    return "the RaftCluster has no Available condition yet"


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


def main(namespace: str, name: str, scheme: str, *fields: str) -> int:
    url = f"https://kubernetes.default.svc/apis/oarlock.dev/v1alpha1/namespaces/{namespace}/raftclusters/{name}"
    context = ssl.create_default_context(cafile=str(MOUNT / "ca.crt"))
    # Python 3.13 rejects certificates without key identifiers, which many clusters use. All other checks still apply.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    headers = {"Authorization": f"Bearer {(MOUNT / 'token').read_text()}"}
    deadline = time.monotonic() + SECONDS
    while why := unavailable(url, context, headers, fields):
        if time.monotonic() > deadline:
            print(f"RaftCluster {namespace}/{name} is not Available: {why}")
            return 1
        time.sleep(1)
    if os.environ.get("STATUS_ONLY"):
        print(f"RaftCluster {namespace}/{name} is Available. To test a write too, set test.certificateSecretName")
        return 0
    service = f"{scheme}://{name}.{namespace}.svc:2379"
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
