"""Which proxy leads to a URL, by HTTPS_PROXY, HTTP_PROXY and NO_PROXY, read as Go programs do, and with them `kubectl`.

Pure. Python's libraries read NO_PROXY each in its own way, and none knows ranges of IPv6.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from urllib.parse import urlsplit

PORTS = {"http": 80, "https": 443}

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def proxy_for(url: str, environ: Mapping[str, str]) -> str | None:
    """The proxy's URL; None where the way is direct, as it always is to loopback. Raises ValueError for a wrong URL."""
    to = urlsplit(url)
    proxy = _variable(environ, f"{to.scheme}_proxy")
    host, port = to.hostname or "", to.port or PORTS.get(to.scheme, 0)
    if not proxy or _direct(host, port, _variable(environ, "no_proxy")):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _variable(environ: Mapping[str, str], name: str) -> str:
    return environ.get(name.upper()) or environ.get(name) or ""


def _direct(host: str, port: int, no_proxy: str) -> bool:
    address = _address(host)
    if host == "localhost" or (address is not None and address.is_loopback):
        return True
    return any(_covers(entry.strip().lower(), host, address, port) for entry in no_proxy.split(","))


def _covers(entry: str, host: str, address: Address | None, port: int) -> bool:
    """Does this entry of NO_PROXY mean this host? `example.com` means its subdomains too, `.example.com` them alone."""
    if entry == "*":
        return True
    if "/" in entry:
        return address is not None and _in_range(address, entry)
    name, only_port = _split(entry)
    if not name or only_port not in ("", str(port)):
        return False
    one = _address(name)
    if address is not None or one is not None:
        return address == one
    domain = name.removeprefix("*") if name.startswith("*.") else name
    return host.endswith(domain if domain.startswith(".") else f".{domain}") or host == domain


def _split(entry: str) -> tuple[str, str]:
    """`host:port` or `[address]:port`. An IPv6 address alone has colons too, and no port."""
    name, _, port = entry.rpartition(":")
    if name.startswith("[") and name.endswith("]"):
        return name[1:-1], port
    return (entry, "") if not name or ":" in name else (name, port)


def _in_range(address: Address, entry: str) -> bool:
    try:
        return address in ipaddress.ip_network(entry, strict=False)
    except ValueError:  # no range: it means nothing
        return False


def _address(host: str) -> Address | None:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address
