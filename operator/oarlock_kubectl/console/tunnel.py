"""Connects to the client port of one of a cluster's members, through `kubectl port-forward`.

* If the Pod uses TLS, every connection verifies the member's certificate with the cluster's CA.
* After a connection fails, the next connection uses a new port forward, preferably to a different Pod.
"""

import asyncio
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock_kubectl.console.messages import END_OF_HEAD, Request, Response
from oarlock_kubectl.kubectl import Kubectl, PortForward, missing_permission
from oarlock_kubectl.observed_state import explain_pod_absence, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.security import effective_spec
from oarlock_operator.state.tls_stage import stage_of_template

CONNECT_SECONDS = 15.0


class ClientCertificate(NamedTuple):
    cert_file: Path
    key_file: Path | None


@dataclass(frozen=True, slots=True)
class Route:
    """A port forward to a Pod. Only `own_tls` presents the user's certificate. Both are None for a plaintext Pod."""

    pod: str
    forward: PortForward
    tls: ssl.SSLContext | None
    own_tls: ssl.SSLContext | None


class Connection(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    route: Route


def check_cluster(cluster: ReadOnlyManifest, *, has_certificate: bool) -> None:
    """Raises CommandError if the cluster's spec shows that the console cannot be opened."""
    name, spec = cluster["metadata"]["name"], effective_spec(cluster)
    if spec.get("console") is False:
        raise CommandError(f"the console of {name} is turned off; to turn it on, remove spec.console")
    if has_certificate and (spec.get("tls") is None or spec["tls"].get("mode") == "Off"):
        raise CommandError(f"--cert-file requires TLS, but {name} does not use TLS", USAGE)


def choose_pod(pods: Sequence[ReadOnlyManifest], failed: Sequence[str]) -> ReadOnlyManifest | None:
    """Returns a running Pod to connect to, or None.

    `failed` lists the Pods whose connections have failed, from the oldest failure to the newest.

    A Pod that is not ready also qualifies, because the console is most useful while the cluster has no quorum.
    """

    def rank(pod: ReadOnlyManifest) -> tuple[int, bool, str]:
        name = pod["metadata"]["name"]
        return failed.index(name) if name in failed else -1, not is_ready(pod), name

    return min((pod for pod in pods if not explain_pod_absence(pod)), key=rank, default=None)


class Tunnel:
    def __init__(self, kubectl: Kubectl, cluster: ReadOnlyManifest, certificate: ClientCertificate | None) -> None:
        self._kubectl, self._certificate = kubectl, certificate
        self.cluster_name, self._namespace = cluster["metadata"]["name"], cluster["metadata"]["namespace"]
        self._route: Route | None = None
        self._pod = ""  # of the latest route
        self._failed: list[str] = []
        self._opening = asyncio.Lock()

    @property
    def has_certificate(self) -> bool:
        return self._certificate is not None

    async def connect(self, *, with_certificate: bool) -> Connection:
        """Opens a connection to a member, which presents the user's certificate if asked to. Raises CommandError."""
        async with self._opening:
            if self._route is not None and not self._route.forward.is_running:
                self.abandon(self._route)
            route: Route = self._route if self._route is not None else await asyncio.to_thread(self._open_route)
        host = names.host(self.cluster_name, self._namespace, route.pod) if route.tls else None
        tls = route.own_tls if with_certificate else route.tls
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                opened = await asyncio.open_connection("127.0.0.1", route.forward.port, ssl=tls, server_hostname=host)
        except OSError as e:
            self.abandon(route)
            raise CommandError(f"cannot connect to {route.pod}: {str(e) or 'there was no response'}") from None
        return Connection(*opened, route)

    def abandon(self, route: Route) -> None:
        """Ends a port forward that has failed."""
        if route is self._route:
            self._failed = [*(pod for pod in self._failed if pod != route.pod), route.pod]
            self.close()

    def close(self) -> None:
        if self._route is not None:
            self._route.forward.close()
            self._route = None

    async def get(self, path: str, token: str = "") -> Response | None:
        """Sends a GET with the user's certificate. Returns None if no response arrives. Raises CommandError."""
        reader, writer, route = await self.connect(with_certificate=True)
        headers = {"host": "localhost", "connection": "close"} | ({"authorization": f"Bearer {token}"} if token else {})
        try:
            writer.write(Request("GET", path, tuple(headers.items())).encode())
            return await asyncio.wait_for(_read_response(reader), CONNECT_SECONDS)
        except OSError, ValueError, asyncio.IncompleteReadError, asyncio.LimitOverrunError:
            self.abandon(route)
            return None
        finally:
            writer.close()

    async def check_console(self) -> None:
        """Raises CommandError unless a member serves the console."""
        response = await self.get("/console/")
        if response is None or response.status not in (200, 403, 404):
            advice = " or rejected the client certificate" if self._certificate else ""
            raise CommandError(f"{self._pod} did not respond{advice}; run: kubectl raft doctor {self.cluster_name}")
        if response.status == 404:
            raise CommandError(f"{self._pod} has no console; run: kubectl raft status {self.cluster_name}")
        if response.status == 403:
            raise CommandError(f"{self._pod} requires a client certificate; give --cert-file and --key-file")

    def _open_route(self) -> Route:
        """Starts a port forward, and blocks until it is listening.

        The method stores the new `Route` before it returns, so `close` can stop the port forward even if the caller
        never receives the result.
        """
        pods = self._get("pods", "-l", f"{names.CLUSTER_LABEL}={self.cluster_name}")
        members = [pod for pod in pods if names.ordinal_of_pod(self.cluster_name, pod["metadata"]["name"]) is not None]
        pod = choose_pod(members, self._failed)
        if pod is None:
            doctor = f"kubectl raft doctor {self.cluster_name}"
            raise CommandError(f"{self.cluster_name} has no running member. To find the cause, run: {doctor}")
        name = self._pod = pod["metadata"]["name"]
        tls, own_tls = self._tls_contexts() if stage_of_template(dict(pod)).scheme == "https" else (None, None)
        self._route = Route(name, self._kubectl.forward_port(name, names.CLIENT_PORT), tls, own_tls)
        print_note(f"forwarding to {name}{' with TLS' if tls else ''}")
        return self._route

    def _tls_contexts(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Returns an anonymous context, and a context with the user's certificate if there is one."""
        config_map = names.ca_config_map(self.cluster_name)
        authority = "".join(item.get("data", {}).get("ca.crt", "") for item in self._get("configmaps", config_map))
        anonymous, context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            anonymous.load_verify_locations(cadata=authority)
            context.load_verify_locations(cadata=authority)
        except OSError, ValueError, TypeError:
            raise CommandError(f"the ConfigMap {config_map} is missing, or has no CA certificate in ca.crt") from None
        if self._certificate is not None:
            try:
                context.load_cert_chain(*self._certificate)
            except OSError as e:
                raise CommandError(f"cannot load --cert-file and --key-file: {e}", reason="file_error") from None
        return anonymous, context

    def _get(self, *arguments: str) -> Sequence[ReadOnlyManifest]:
        objects = self._kubectl.get(*arguments)
        if objects.denied:
            raise missing_permission(objects.denied)
        return objects.items


async def _read_response(reader: asyncio.StreamReader) -> Response:
    head = await reader.readuntil(END_OF_HEAD)
    length = re.search(rb"\r\ncontent-length: *(\d+)", head, re.IGNORECASE)
    return Response(int(head[9:12]), await reader.readexactly(int(length[1])) if length else b"")
