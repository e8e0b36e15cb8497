"""Checks that the members of a RaftCluster reject a client without credentials, with and without TLS."""

import asyncio
import contextlib
import json
import ssl
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import httpx
from tests.e2e.cluster import Object, until
from tests.e2e.raftcluster import RaftCluster
from tests.support.load.generator import code_of
from tests.support.load.http_client import Credentials, LoadClient, Lost, NotSent
from tools.kube.network import host_port

PATH = "/v1/kv/anonymous"
# A member can serve a stale read without a leader, and therefore earlier than any other read.
REQUESTS = (("GET", f"{PATH}?consistency=stale"), ("PUT", PATH))
UNAUTHENTICATED, TLS_REQUIRED = "401 unauthenticated", "400 tls_required"
NO_CONNECTION, NO_RESPONSE = "no connection", "no response"


def check_closed(cluster: RaftCluster) -> None:
    """Tries each member that is Ready once."""
    access, addresses = cluster.access().with_token(""), cluster.ready_pods().values()
    assert (access.scheme, bool(addresses)) == ("https", True)
    for address in addresses:
        for scheme, expected in (("https", UNAUTHENTICATED), ("http", TLS_REQUIRED)):
            for method, path in REQUESTS:
                response = access.request(method, f"{scheme}://{host_port(address, access.port)}{path}")
                assert code_of(response) == expected, f"{method} {response.url}: {response.text}"


class AnonymousClient:
    """Keeps reading and writing on the client port of each Pod, from the moment at which the Pod has an address."""

    def __init__(self, pause_seconds: float, port: int = 2379) -> None:
        self.outcomes: Counter[tuple[str, str]] = Counter()  # by the Pod's name and the response
        self._pause_seconds, self._port = pause_seconds, port
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # It starts before the CA exists.
        self._credentials = Credentials(context, "anonymous")

    async def keep_trying(self, pod: str, address: str) -> None:
        await asyncio.gather(
            *(self._keep_trying(pod, f"{scheme}://{host_port(address, self._port)}") for scheme in ("http", "https"))
        )

    async def _keep_trying(self, pod: str, url: str) -> None:
        async with LoadClient(2.0, lambda: self._credentials) as http:
            while True:
                pause = asyncio.create_task(asyncio.sleep(self._pause_seconds))
                for method, path in REQUESTS:
                    try:
                        outcome = code_of(await http.request(method, url + path))
                    except (NotSent, Lost) as error:
                        outcome = NO_CONNECTION if isinstance(error, NotSent) else NO_RESPONSE
                    self.outcomes[pod, outcome] += 1
                await pause

    def was_rejected_by(self, pod: str) -> bool:
        return bool(self.outcomes[pod, UNAUTHENTICATED] and self.outcomes[pod, TLS_REQUIRED])

    def check(self) -> None:
        """A member without a cluster responds with 503. Any other response counts as served, including 404."""
        harmless = (UNAUTHENTICATED, TLS_REQUIRED, NO_CONNECTION, NO_RESPONSE, "503 ")
        served = {key: count for key, count in dict(self.outcomes).items() if not key[1].startswith(harmless)}
        assert not served, f"an anonymous client was served: {served}"


async def _follow_pods(cluster: RaftCluster, client: AnonymousClient, watching: threading.Event) -> None:
    """Runs the client for each Pod that has an address. A watch reports an address as early as to the operator."""
    path = f"/api/v1/namespaces/{cluster.namespace}/pods"
    parameters = {"watch": "1", "labelSelector": f"oarlock.dev/cluster={cluster.name}", "timeoutSeconds": "3600"}
    running: dict[str, asyncio.Task[None]] = {}  # by the Pod's UID

    def on_event(kind: str, pod: Object) -> None:
        uid, address = pod["metadata"].get("uid"), pod["status"].get("podIP")
        if kind == "DELETED" and uid in running:
            running.pop(uid).cancel()
        elif kind != "DELETED" and address and uid not in running:
            running[uid] = group.create_task(client.keep_trying(pod["metadata"]["name"], address))

    async with cluster.kube.client() as api, asyncio.TaskGroup() as group:
        async with api.stream("GET", path, params=parameters) as response:
            response.raise_for_status()
            watching.set()
            async for line in response.aiter_lines():
                event = json.loads(line)
                assert event["type"] != "ERROR", event
                on_event(event["type"], event["object"])
        raise httpx.ReadError("the API server ended the watch of the Pods")


@contextlib.contextmanager
def never_served(cluster: RaftCluster, pause_seconds: float = 0.05) -> Iterator[None]:
    """Fails if an anonymous request succeeds during the block. The cluster must be available when the block ends."""
    client, watching, stopped = AnonymousClient(pause_seconds), threading.Event(), threading.Event()

    async def run() -> None:
        async with asyncio.TaskGroup() as group:
            following = group.create_task(_follow_pods(cluster, client, watching))
            while not stopped.is_set():  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            following.cancel()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(asyncio.run, run())
        try:
            assert watching.wait(30), "the watch of the Pods did not start"
            yield
            client.check()
            pods = cluster.ready_pods()
            until("every member has rejected the client", lambda: pods and all(map(client.was_rejected_by, pods)), 30)
        finally:
            stopped.set()
            running.result()
            print(f"The anonymous client of {cluster.name} got: {dict(sorted(client.outcomes.items()))}", flush=True)
    client.check()
    assert cluster.request("GET", PATH).status_code == 404, "a write without a response was applied"
