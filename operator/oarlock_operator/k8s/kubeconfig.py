"""How the API server is reached, and as whom. One place reads it: for our own client and for kopf's watches.

Credentials end: the tokens of clouds within an hour. Whoever is answered 401 calls `load` again, which reads every file
anew and runs the plugin that a kubeconfig names under `exec`; not more often than each `RENEW_SECONDS`.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from urllib.parse import urlsplit

from aiohttp import ClientHandlerType, ClientMiddlewareType, ClientRequest, ClientResponse, ClientSession, TCPConnector
from kubernetes.aio import client as aio_client
from kubernetes.aio.config import load_incluster_config
from kubernetes.aio.config.kube_config import KUBE_CONFIG_DEFAULT_LOCATION, KubeConfigLoader, KubeConfigMerger

from oarlock import pem

from ..settings import CannotStart
from . import exec_credentials
from .proxy import proxy_for

LOAD_SECONDS = 60.0  # a plugin may ask its cloud
RENEW_SECONDS = 15.0  # longer than any request


class KubeconfigError(CannotStart):
    """Nothing says how to reach the API server, or as whom. One that runs tries again."""


async def load() -> aio_client.Configuration:
    """By the pod's service account, or else KUBECONFIG. Raises KubeconfigError."""
    configuration = aio_client.Configuration()
    # Python 3.13 refuses certificates without an authority key identifier; many clusters' API servers have such,
    # and every other client takes them. Chain, name and dates are checked all the same.
    configuration.disable_strict_ssl_verification = True
    configuration.client_session_kwargs = {"trust_env": False}  # aiohttp reads NO_PROXY in its own way
    file = os.environ.get("KUBECONFIG")
    in_pod = "KUBERNETES_SERVICE_HOST" in os.environ and file is None
    try:
        async with asyncio.timeout(LOAD_SECONDS):
            if in_pod:
                load_incluster_config(client_configuration=configuration)  # type: ignore[no-untyped-call]
            else:
                await _load_kubeconfig(file, configuration)
        configuration.proxy = _proxy(configuration)
        if key_file := configuration.key_file or configuration.cert_file:
            # The library would prompt for the password of an encrypted key, and block the event loop meanwhile.
            pem.private_key(pem.read(Path(key_file)), "the client key")
    except Exception as error:  # of many kinds: the library walks through the file as it finds it
        where = "the pod's service account" if in_pod else file or "~/.kube/config"
        why = str(error) or f"it took more than {LOAD_SECONDS:.0f} s"
        raise KubeconfigError(f"{where} does not say how to reach Kubernetes: {why}") from error
    return configuration


async def _load_kubeconfig(file: str | None, configuration: aio_client.Configuration) -> None:
    merged = KubeConfigMerger(file or KUBE_CONFIG_DEFAULT_LOCATION).config  # type: ignore[no-untyped-call]
    loader = KubeConfigLoader(merged, config_base_path=None)  # type: ignore[no-untyped-call]
    user = loader._user
    if user is not None and "exec" in user:
        user.value |= await exec_credentials.credentials(user["exec"])
        del user.value["exec"]
    await loader.load_and_set(configuration)  # type: ignore[no-untyped-call]


def _proxy(configuration: aio_client.Configuration) -> str | None:
    """`proxy-url` of the kubeconfig, or else what the environment says. Raises ValueError."""
    proxy: str | None = configuration.proxy or proxy_for(configuration.host, os.environ)
    if proxy and (scheme := urlsplit(proxy).scheme) not in ("http", "https"):
        raise ValueError(f"its proxy is one for {scheme}://, and only http:// and https:// are supported")
    return proxy


def session(configuration: aio_client.Configuration, *middlewares: ClientMiddlewareType) -> ClientSession:
    """For requests that the library's client does not make: the same way, trust and credentials."""

    async def named(request: ClientRequest, handler: ClientHandlerType) -> ClientResponse:
        request.server_hostname = configuration.tls_server_name  # no session has it for all its requests
        return await handler(request)

    token = configuration.api_key.get("BearerToken")
    return ClientSession(
        connector=TCPConnector(limit=0, ssl=aio_client.ApiClient(configuration).rest_client.ssl_context),
        headers={"Authorization": token} if token else {},
        proxy=configuration.proxy,
        middlewares=(named, *middlewares),
    )
