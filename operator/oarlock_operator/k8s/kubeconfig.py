"""Loads the API server's address and credentials, both for the operator's own client and for kopf's watches.

Credentials expire, and a cloud token lasts at most an hour. After a 401 response, a client calls `load` again, at most
once every `RENEW_SECONDS`. Each call reads all files again and runs the kubeconfig's `exec` plugin.
"""

import asyncio
import os
from pathlib import Path
from urllib.parse import urlsplit

from aiohttp import ClientHandlerType, ClientMiddlewareType, ClientRequest, ClientResponse, ClientSession, TCPConnector
from kubernetes.aio import client as aio_client
from kubernetes.aio.config import load_incluster_config
from kubernetes.aio.config.kube_config import KUBE_CONFIG_DEFAULT_LOCATION, KubeConfigLoader, KubeConfigMerger

from oarlock.tls import pem

from ..settings import CannotStart
from . import exec_credentials
from .proxy import proxy_for

LOAD_SECONDS = 60.0  # a credential plugin may have to contact its cloud provider
RENEW_SECONDS = 15.0  # longer than the timeout of a request


class KubeconfigError(CannotStart):
    """The API server's address or credentials could not be loaded. If the operator is already running, it retries."""


async def load() -> aio_client.Configuration:
    """Loads the in-cluster configuration. Outside a Pod, or if KUBECONFIG is set, it loads a kubeconfig instead.

    Raises KubeconfigError if the configuration is missing or unusable.
    """
    configuration = aio_client.Configuration()
    # Python 3.13 rejects certificates without an authority key identifier. Many API servers have such certificates,
    # and other clients accept them. The chain, the host name and the validity period are still verified.
    configuration.disable_strict_ssl_verification = True
    configuration.client_session_kwargs = {"trust_env": False}  # aiohttp interprets NO_PROXY differently from kubectl
    file = os.environ.get("KUBECONFIG")
    in_pod = "KUBERNETES_SERVICE_HOST" in os.environ and file is None
    try:
        async with asyncio.timeout(LOAD_SECONDS):
            if in_pod:
                load_incluster_config(client_configuration=configuration)  # type: ignore[no-untyped-call]
            else:
                await _load_kubeconfig(file, configuration)
        configuration.proxy = _choose_proxy(configuration)
        if key_file := configuration.key_file or configuration.cert_file:
            # The library would prompt for the password of an encrypted key, and block the event loop meanwhile.
            pem.private_key(pem.read(Path(key_file)), "the client key")
    except Exception as error:  # the library does not validate the file, so it raises many kinds of exception
        where = "the Pod's ServiceAccount" if in_pod else file or "~/.kube/config"
        why = str(error) or f"timed out after {LOAD_SECONDS:.0f} s"
        raise KubeconfigError(f"cannot load the Kubernetes configuration from {where}: {why}") from error
    return configuration


async def _load_kubeconfig(file: str | None, configuration: aio_client.Configuration) -> None:
    merged = KubeConfigMerger(file or KUBE_CONFIG_DEFAULT_LOCATION).config  # type: ignore[no-untyped-call]
    loader = KubeConfigLoader(merged, config_base_path=None)  # type: ignore[no-untyped-call]
    user = loader._user
    if user is not None and "exec" in user:
        user.value |= await exec_credentials.fetch_credentials(user["exec"])
        del user.value["exec"]
    await loader.load_and_set(configuration)  # type: ignore[no-untyped-call]


def _choose_proxy(configuration: aio_client.Configuration) -> str | None:
    """Returns the kubeconfig's `proxy-url`, or else the environment's proxy. Raises ValueError if it is unsupported."""
    proxy: str | None = configuration.proxy or proxy_for(configuration.host, os.environ)
    if proxy and (scheme := urlsplit(proxy).scheme) not in ("http", "https"):
        raise ValueError(f"the proxy URL uses {scheme}://, but only http:// and https:// proxies are supported")
    return proxy


def create_session(configuration: aio_client.Configuration, *middlewares: ClientMiddlewareType) -> ClientSession:
    """Returns an aiohttp session that uses the proxy, TLS settings and credentials in `configuration`."""

    async def named(request: ClientRequest, handler: ClientHandlerType) -> ClientResponse:
        request.server_hostname = configuration.tls_server_name  # aiohttp has no session-wide setting for this
        return await handler(request)

    token = configuration.api_key.get("BearerToken")
    return ClientSession(
        connector=TCPConnector(limit=0, ssl=aio_client.ApiClient(configuration).rest_client.ssl_context),
        headers={"Authorization": token} if token else {},
        proxy=configuration.proxy,
        middlewares=(named, *middlewares),
    )
