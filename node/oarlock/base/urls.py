"""Checks whether the CLI and the Python client can use a URL as an endpoint."""

import re

import httpx


def is_base_url(url: str) -> bool:
    """Returns True if request paths can be appended to the URL, which may have a path but no query or fragment."""
    if not url.startswith(("http://", "https://")) or re.search(r"[?#\s]", url):
        return False
    try:
        parsed = httpx.URL(url)
        parsed.raw_host.decode().encode("idna")  # the resolver rejects empty and overlong labels
        return bool(parsed.host) and (parsed.port is None or 0 < parsed.port < 65536)
    except httpx.InvalidURL, UnicodeError:
        return False
