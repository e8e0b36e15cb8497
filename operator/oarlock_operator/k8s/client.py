"""A thin Kubernetes API client that takes and returns manifests as dicts.

It wraps the asyncio client of the official `kubernetes` package. It does not use that package's typed models, because
they drop the fields that were added in newer Kubernetes versions.

Invariants:

* Every request sets its own timeout, because a cluster's Lease would expire long before the library's default timeout
  of 300 seconds.
* Child objects are written with server-side apply, not with read-modify-write.
* Nothing is cached.
* Every list is paged, and only one page of unwanted objects is in memory at a time.
* The client does not use API discovery. The operator needs only a few kinds, and their paths never change.
"""

import asyncio
import json
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol, cast
from urllib.parse import quote

from aiohttp import ClientError
from kubernetes.aio import client as aio_client
from kubernetes.aio.client.rest import ApiException  # type: ignore[attr-defined]  # re-exported without saying so
from kubernetes.aio.config import ConfigException
from kubernetes.aio.dynamic import DynamicClient

from .. import names
from ..api.base import Manifest
from . import kubeconfig

REQUEST_TIMEOUT_SECONDS = 10.0
ALL = "All"  # the only value that Kubernetes accepts for `dryRun`
PAGE_SIZE = 500
POD_PAGE_SIZE = 100  # A parsed Pod can take 70 kB.

Filter = Callable[[Manifest], bool]

_PATHS = {
    ("v1", "Pod"): ("/api/v1", "pods"),
    ("v1", "Node"): ("/api/v1", "nodes"),
    ("v1", "PersistentVolume"): ("/api/v1", "persistentvolumes"),
    ("v1", "PersistentVolumeClaim"): ("/api/v1", "persistentvolumeclaims"),
    ("v1", "Secret"): ("/api/v1", "secrets"),
    ("v1", "ConfigMap"): ("/api/v1", "configmaps"),
    ("v1", "Service"): ("/api/v1", "services"),
    ("v1", "Event"): ("/api/v1", "events"),
    ("apps/v1", "StatefulSet"): ("/apis/apps/v1", "statefulsets"),
    ("apps/v1", "Deployment"): ("/apis/apps/v1", "deployments"),
    ("apps/v1", "ControllerRevision"): ("/apis/apps/v1", "controllerrevisions"),
    ("policy/v1", "PodDisruptionBudget"): ("/apis/policy/v1", "poddisruptionbudgets"),
    ("networking.k8s.io/v1", "NetworkPolicy"): ("/apis/networking.k8s.io/v1", "networkpolicies"),
    ("coordination.k8s.io/v1", "Lease"): ("/apis/coordination.k8s.io/v1", "leases"),
    ("batch/v1", "Job"): ("/apis/batch/v1", "jobs"),
    (names.API_VERSION, names.KIND): (f"/apis/{names.API_VERSION}", names.PLURAL),
    (names.API_VERSION, names.USER_KIND): (f"/apis/{names.API_VERSION}", names.USER_PLURAL),
    (names.API_VERSION, names.BACKUP_KIND): (f"/apis/{names.API_VERSION}", names.BACKUP_PLURAL),
    (names.API_VERSION, names.SCHEDULE_KIND): (f"/apis/{names.API_VERSION}", names.SCHEDULE_PLURAL),
}


class KubeError(Exception):
    """The API server rejected a request or could not be reached. `status` is 0 if there was no response."""

    def __init__(self, status: int, why: str):
        super().__init__(f"{status or 'no response'}: {why}")
        self.status = status
        self.why = why

    @property
    def is_rejection(self) -> bool:
        """Whether authorization, validation or an admission policy has denied the request."""
        return self.status in (400, 403, 422)


@dataclass(frozen=True, slots=True)
class NamePrefix:
    """A `Filter` by name. It is the only filter whose results can be cached, because it needs only metadata."""

    prefix: str

    def __call__(self, manifest: Manifest) -> bool:
        return str(manifest["metadata"]["name"]).startswith(self.prefix)


class Kube(Protocol):
    """The Kubernetes operations that the operator uses.

    `get` returns None for an object that does not exist. Other failures raise KubeError.
    """

    async def get(self, api: str, kind: str, namespace: str, name: str) -> Manifest | None: ...
    async def list(
        self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "", keep: Filter | None = None
    ) -> list[Manifest]: ...
    async def apply(
        self,
        manifest: Manifest,
        *,
        manager: str = names.MANAGER,
        subresource: str = "",
        force: bool = True,
        dry_run: bool = False,
    ) -> Manifest: ...
    async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest: ...
    async def replace(self, manifest: Manifest) -> Manifest: ...
    async def merge(self, manifest: Manifest) -> Manifest: ...
    async def delete(
        self, manifest: Manifest, *, unchanged: bool, orphan: bool = False, wait: bool = False, force: bool = False
    ) -> None: ...
    async def evict(self, manifest: Manifest) -> None: ...
    async def served(self, plural: str = names.PLURAL) -> bool: ...


class KubeClient:
    """Implements `Kube` for a real API server."""

    def __init__(self, configuration: aio_client.Configuration):
        self._client = _create_client(configuration)
        self._previous_client: DynamicClient | None = None
        self._renewed = -math.inf
        self._renewing = asyncio.Lock()

    @classmethod
    async def connect(cls) -> KubeClient:
        """Creates a client. Raises CannotStart if there is no usable Kubernetes configuration."""
        return cls(await kubeconfig.load())

    @property
    def configuration(self) -> aio_client.Configuration:
        """The API server's address and the current credentials."""
        return cast(aio_client.Configuration, self._client.client.configuration)

    async def close(self) -> None:
        for client in (self._client, self._previous_client):
            if client is not None:
                await client.client.close()

    async def get(self, api: str, kind: str, namespace: str, name: str) -> Manifest | None:
        try:
            return await self._request("get", build_path(api, kind, namespace, name))
        except KubeError as error:
            if error.status == 404:
                return None
            raise

    async def list(
        self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "", keep: Filter | None = None
    ) -> list[Manifest]:
        """Lists the objects of a kind in a namespace, with a consistent read instead of a possibly stale cached read.

        `selector` is a label selector, and `fields` is a field selector such as `involvedObject.name=x`. `keep` is for
        conditions that no selector can express. All pages show the same moment. If one fails, the whole list fails.
        """
        path, limit = build_path(api, kind, namespace), POD_PAGE_SIZE if kind == "Pod" else PAGE_SIZE
        selectors = {"label_selector": selector or None, "field_selector": fields or None}
        objects: list[Manifest] = []
        token = None
        while True:
            page = await self._request("get", path, limit=limit, _continue=token, **selectors)
            objects += ({"apiVersion": api, "kind": kind, **item} for item in filter(keep, page.pop("items")))
            if not (token := page.get("metadata", {}).get("continue")):
                return objects

    async def apply(
        self,
        manifest: Manifest,
        *,
        manager: str = names.MANAGER,
        subresource: str = "",
        force: bool = True,
        dry_run: bool = False,
    ) -> Manifest:
        """Writes a manifest with server-side apply.

        A resourceVersion or UID in the manifest is a precondition. If the live object does not match, the request fails
        with 409 or 422. With `dry_run`, the API server runs all of its checks but stores nothing.
        """
        path = _path_of(manifest) + (f"/{subresource}" if subresource else "")
        return await self._request(
            "patch",
            path,
            body=manifest,
            content_type="application/apply-patch+yaml",
            field_manager=manager,
            force_conflicts="true" if force else "false",
            dry_run=ALL if dry_run else None,
        )

    async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest:
        path = build_path(manifest["apiVersion"], manifest["kind"], manifest["metadata"]["namespace"])
        dry = ALL if dry_run else None
        return await self._request("post", path, body=manifest, field_manager=names.MANAGER, dry_run=dry)

    async def replace(self, manifest: Manifest) -> Manifest:
        return await self._request("put", _path_of(manifest), body=manifest, field_manager=names.MANAGER)

    async def merge(self, manifest: Manifest) -> Manifest:
        """Sends a merge patch, which sets the manifest's fields regardless of their field managers.

        A resourceVersion in the manifest is a precondition. If the live object does not match, the request fails with
        409.
        """
        kind = "application/merge-patch+json"
        return await self._request("patch", _path_of(manifest), body=manifest, content_type=kind)

    async def delete(
        self, manifest: Manifest, *, unchanged: bool, orphan: bool = False, wait: bool = False, force: bool = False
    ) -> None:
        """Deletes the object with the manifest's UID. An object that is already gone is not an error.

        With `unchanged`, the resourceVersion must match too. With `orphan`, the object's dependents are kept. With
        `wait`, the object remains until its dependents are deleted (foreground deletion). With `force`, a Pod has no
        grace period, and disappears even if its processes are still running.
        """
        meta = manifest["metadata"]
        preconditions = {"uid": meta["uid"]} | ({"resourceVersion": meta["resourceVersion"]} if unchanged else {})
        body: Manifest = {"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": preconditions}
        body |= {"gracePeriodSeconds": 0} if force else {}
        if orphan or wait:
            body["propagationPolicy"] = "Orphan" if orphan else "Foreground"
        try:
            await self._request("delete", _path_of(manifest), body=body)
        except KubeError as error:
            if error.status != 404:
                raise

    async def evict(self, manifest: Manifest) -> None:
        """Evicts the Pod with the manifest's UID. A Pod that is already gone is not an error.

        Raises KubeError with status 429 while a PodDisruptionBudget forbids the eviction.
        """
        meta = manifest["metadata"]
        path = build_path("v1", "Pod", meta["namespace"], meta["name"])
        body = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": meta["name"], "namespace": meta["namespace"]},
            "deleteOptions": {"preconditions": {"uid": meta["uid"]}},
        }
        try:
            await self._request("post", f"{path}/eviction", body=body)
        except KubeError as error:
            if error.status != 404:
                raise

    async def served(self, plural: str = names.PLURAL) -> bool:
        """Returns True if the API server serves this Oarlock resource.

        A watch that is started before the resource is served never receives events.
        """
        try:
            response = await self._request("get", f"/apis/{names.API_VERSION}")
        except KubeError as error:
            if error.status == 404:
                return False
            raise
        return any(resource["name"] == plural for resource in response["resources"])

    async def unreadable(self, namespace: str) -> str:
        """Returns why RaftClusters cannot be listed, or an empty string if they can.

        An empty `namespace` means all namespaces. The list request asks for at most one RaftCluster.
        """
        try:
            await self._request("get", build_path(names.API_VERSION, names.KIND, namespace), limit=1)
        except KubeError as error:
            absent = f"{names.PLURAL}.{names.GROUP} is not served"
            return absent if error.status == 404 else f"cannot list RaftClusters: {error}"
        return ""

    async def _request(self, method: str, path: str, **parameters: Any) -> Manifest:
        client = self._client
        try:
            return await _send_request(client, method, path, **parameters)
        except KubeError as error:
            if error.status != 401 or not await self._renew(client):
                raise
        return await _send_request(self._client, method, path, **parameters)

    async def _renew(self, refused: DynamicClient) -> bool:
        """Reloads the credentials. `refused` is the client whose credentials the API server has rejected.

        Returns True if the request can be retried with reloaded credentials. Raises KubeError if loading them fails.
        """
        async with self._renewing:
            if self._client is not refused:
                return True  # a concurrent request has already reloaded them
            if time.monotonic() - self._renewed < kubeconfig.RENEW_SECONDS:
                return False
            try:
                client = _create_client(await kubeconfig.load())
            except kubeconfig.KubeconfigError as error:
                raise KubeError(401, str(error)) from error
            finally:
                self._renewed = time.monotonic()
            if self._previous_client is not None:
                await self._previous_client.client.close()  # its requests time out in less than one renewal interval
            self._previous_client, self._client = self._client, client
            return True


def _create_client(configuration: aio_client.Configuration) -> DynamicClient:
    return DynamicClient(aio_client.ApiClient(configuration))  # type: ignore[no-untyped-call]  # has no annotations


async def _send_request(client: DynamicClient, method: str, path: str, **parameters: Any) -> Manifest:
    try:
        response = await client.request(
            method, path, serialize=False, _request_timeout=REQUEST_TIMEOUT_SECONDS, **parameters
        )
        return _check_response(await response.json())
    except ApiException as error:
        raise KubeError(int(error.status or 0), _extract_message(error)) from error
    except (ClientError, TimeoutError, OSError, ValueError, ConfigException) as error:
        # ValueError means that the body is not JSON. ConfigException means that the ServiceAccount token is missing.
        raise KubeError(0, f"{type(error).__name__}: {error}") from error


def _check_response(response: Any) -> Manifest:
    """Returns the object in a successful response. Raises KubeError if the body is invalid or reports a failure."""
    if not isinstance(response, dict):
        raise KubeError(0, f"the response body is not a JSON object: {str(response)[:100]}")
    if response.get("kind") == "Status" and response.get("status") == "Failure":
        raise KubeError(int(response.get("code") or 500), str(response.get("message") or "no reason given"))
    return cast(Manifest, response)


def build_path(api: str, kind: str, namespace: str, name: str = "") -> str:
    """Returns the URL path of an object or a collection. Raises KubeError for an invalid name.

    The namespace is empty for a cluster-scoped kind, and for a list across all namespaces.
    """
    prefix, plural = _PATHS[(api, kind)]
    inside = f"/namespaces/{_encode_segment(namespace)}" if namespace else ""
    return f"{prefix}{inside}/{plural}" + (f"/{_encode_segment(name)}" if name else "")


def _encode_segment(name: str) -> str:
    """Returns a name as one segment of a URL path. The name is validated, because it may come from a user's input.

    Percent-encoding does not make slashes and dots safe, because servers decode a path before they resolve it. A name
    with a slash or a percent sign, and the names `.` and `..`, are therefore rejected with the status 404. No
    Kubernetes object can have such a name.
    """
    if name in (".", "..") or "/" in name or "%" in name:
        raise KubeError(404, f"{name!r} is not a valid name of a Kubernetes object")
    return quote(name, safe="")


def _path_of(manifest: Manifest) -> str:
    meta = manifest["metadata"]
    return build_path(manifest["apiVersion"], manifest["kind"], meta["namespace"], meta["name"])


def _extract_message(error: ApiException) -> str:
    """Returns the message in the API server's Status body, or falls back to the HTTP reason or the raw body."""
    try:
        return str(json.loads(error.body or "")["message"])
    except TypeError, ValueError, KeyError:
        return str(error.reason or error.body or "no reason given")
