"""Lets a command in a member's Pod reach that member without the cluster's DNS.

The certificate requires a name such as `three-0.three-peers.default.svc`. After the Pod has restarted, the cluster's
DNS returns its previous address for up to 30 s. The kubelet writes the current address to `/etc/hosts`, but only for
the full name, which ends with the cluster's domain.
"""

import socket
from functools import lru_cache

import httpx


def with_local_name(request: httpx.Request) -> httpx.Request:
    """Returns a request that connects to the Pod's full name, or `request` itself if it is for another host.

    The Host header and the name that the certificate must have stay the same.
    """
    host = request.url.host
    if (full_name := _own_full_name(host)) is None:
        return request
    return httpx.Request(
        request.method,
        request.url.copy_with(host=full_name),
        headers=request.headers,
        stream=request.stream,
        extensions={**request.extensions, "sni_hostname": host},
    )


@lru_cache
def _own_full_name(host: str) -> str | None:
    if not (host.endswith(".svc") and host.startswith(f"{socket.gethostname()}.")):
        return None  # Outside a Pod, `getfqdn` can take seconds.
    full_name = socket.getfqdn()
    return full_name if full_name.startswith(f"{host}.") else None
