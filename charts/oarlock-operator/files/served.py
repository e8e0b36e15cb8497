"""The chart's `helm test`, which checks that the operator is healthy and that its account can list RaftClusters."""

import pathlib
import ssl
import sys
import time

import httpx

MOUNT = pathlib.Path("/var/run/secrets/kubernetes.io/serviceaccount")
GROUP = "https://kubernetes.default.svc/apis/oarlock.dev/v1alpha1"
SECONDS = 120.0


def answer(url: str, **options: object) -> str:
    """Sends a GET request, and returns an empty string for status 200 or else a description of the failure."""
    try:
        told = httpx.get(url, timeout=5, trust_env=False, **options)
    except httpx.HTTPError as error:
        return f"{url}: {error}"
    return "" if told.status_code == 200 else f"{url}: {told.status_code} {told.text.strip()[:300]}"


def main(health: str, namespaces: str) -> int:
    """Runs the test. `namespaces` has the watched namespaces, separated by commas, or is empty for all of them."""
    scopes = [f"{GROUP}/namespaces/{namespace}" if namespace else GROUP for namespace in namespaces.split(",")]
    context = ssl.create_default_context(cafile=str(MOUNT / "ca.crt"))
    # Python rejects certificates without key identifiers, which many clusters use. All other checks still apply.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    headers = {"Authorization": f"Bearer {(MOUNT / 'token').read_text()}"}
    deadline = time.monotonic() + SECONDS

    def check_access() -> str:
        failures = (answer(f"{scope}/raftclusters?limit=1", verify=context, headers=headers) for scope in scopes)
        return "\n".join(filter(None, failures))

    while why := answer(health) or check_access():
        if time.monotonic() > deadline:
            print(why)
            return 1
        time.sleep(1)
    print("the operator is healthy, and its ServiceAccount can list RaftClusters")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
