"""Chooses the proxy for a URL from HTTPS_PROXY, HTTP_PROXY and NO_PROXY, as `kubectl` and other Go programs do.

This module does not rely on the proxy support of Python libraries, because each library interprets NO_PROXY
differently, and none supports IPv6 ranges.
"""

import ipaddress
from collections.abc import Mapping
from urllib.parse import urlsplit

PORTS = {"http": 80, "https": 443}

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def proxy_for(url: str, environ: Mapping[str, str]) -> str | None:
    """Returns the proxy's URL, or None for a direct connection. Loopback addresses are never proxied.

    Raises ValueError if `url` is not valid.
    """
    to = urlsplit(url)
    proxy = _read_variable(environ, f"{to.scheme}_proxy")
    host, port = to.hostname or "", to.port or PORTS.get(to.scheme, 0)
    if not proxy or _bypasses_proxy(host, port, _read_variable(environ, "no_proxy")):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _read_variable(environ: Mapping[str, str], name: str) -> str:
    return environ.get(name.upper()) or environ.get(name) or ""


def _bypasses_proxy(host: str, port: int, no_proxy: str) -> bool:
    address = _parse_address(host)
    if host == "localhost" or (address is not None and address.is_loopback):
        return True
    return any(_covers(entry.strip().lower(), host, address, port) for entry in no_proxy.split(","))


def _covers(entry: str, host: str, address: Address | None, port: int) -> bool:
    """Returns True if a NO_PROXY entry matches the host and port.

    `example.com` matches that domain and its subdomains. `.example.com` matches only the subdomains.
    """
    if entry == "*":
        return True
    if "/" in entry:
        return address is not None and _in_range(address, entry)
    name, only_port = _split_host_port(entry)
    if not name or only_port not in ("", str(port)):
        return False
    entry_address = _parse_address(name)
    if address is not None or entry_address is not None:
        return address == entry_address
    domain = name.removeprefix("*") if name.startswith("*.") else name
    return host.endswith(domain if domain.startswith(".") else f".{domain}") or host == domain


def _split_host_port(entry: str) -> tuple[str, str]:
    """Splits `host:port` or `[address]:port` into host and port. A bare IPv6 address has colons but no port."""
    name, _, port = entry.rpartition(":")
    if name.startswith("[") and name.endswith("]"):
        return name[1:-1], port
    return (entry, "") if not name or ":" in name else (name, port)


def _in_range(address: Address, entry: str) -> bool:
    try:
        return address in ipaddress.ip_network(entry, strict=False)
    except ValueError:  # an entry that is not a valid CIDR range matches nothing
        return False


def _parse_address(host: str) -> Address | None:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address
