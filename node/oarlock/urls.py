"""Which URLs the commands and the Python client accept as an endpoint."""

from __future__ import annotations

import re

import httpx


def is_base_url(url: str) -> bool:
    """A path prefix is allowed. A query or a fragment is not, because it would swallow the path that is appended."""
    if not url.startswith(("http://", "https://")) or re.search(r"[?#\s]", url):
        return False
    try:
        parsed = httpx.URL(url)
        parsed.raw_host.decode().encode("idna")  # the resolver rejects empty and overlong labels
        return bool(parsed.host) and (parsed.port is None or 0 < parsed.port < 65536)
    except (httpx.InvalidURL, UnicodeError):
        return False
