"""Parses the members' URLs, and decides in which order a client tries them. This module does no I/O."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable, Sequence

import httpx

from oarlock.base.urls import is_base_url

DEFAULT_ENDPOINTS = "http://127.0.0.1:2379"
AVOID_SECONDS = 30.0
"""How long an endpoint stays at the end of the client's list after a request to it has timed out.

This applies even if the endpoint is the leader.
"""

_CREDENTIALS = re.compile(r"(?<=//)[^/]*@|^[^/]*@")


def without_credentials(url: str) -> str:
    """Returns the URL without its user name and password, for use in error messages."""
    return _CREDENTIALS.sub("", url)


def parse_urls(endpoints: Iterable[str | Sequence[str]]) -> list[str]:
    """Accepts URLs, lists of URLs, and URLs separated by commas. Raises ValueError."""
    texts = [text for endpoint in endpoints for text in ([endpoint] if isinstance(endpoint, str) else endpoint)]
    texts = texts or [os.environ.get("OARLOCK_ENDPOINTS", DEFAULT_ENDPOINTS)]
    urls = [url.strip().rstrip("/") for text in texts for url in text.split(",") if url.strip()]
    for url in urls:
        if not is_base_url(url):
            raise ValueError(
                f"{without_credentials(url)!r} is not the URL of a member; use the form {DEFAULT_ENDPOINTS}"
            )
    return urls


class Endpoints:
    """The member URLs that one client connects to.

    Threads share this object without a lock. A race is harmless, because it can change only the order of the attempts.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = list(dict.fromkeys(urls))
        self._first = 0  # the index of the leader's URL, if the leader is known
        self._members: dict[str, str] = {}  # the URL of each node ID
        self._tried: set[str] = set()
        self._avoided_until: dict[str, float] = {}

    @property
    def confirmed(self) -> bool:
        """True if a member has ever responded to this client.

        At least one URL is then known to be correct, so a later failure indicates an outage.
        """
        return bool(self._members)

    def is_member(self, url: str) -> bool:
        return url in self._members.copy().values()

    def in_order(self) -> list[str]:
        """Returns all URLs in the order in which to try them. URLs that recently timed out come last."""
        now, first = time.monotonic(), self._first
        rotated = self.urls[first:] + self.urls[:first]
        return sorted(rotated, key=lambda url: max(now, self._avoided_until.get(url, now)))

    def responded(self, url: str, headers: httpx.Headers) -> None:
        """Records a response.

        Later requests prefer the leader's URL, because any other member would have to forward them to the leader.
        """
        self._tried.add(url)
        self._avoided_until.pop(url, None)
        member, leader = headers.get("oarlock-member"), headers.get("oarlock-leader", "")
        if member:
            self._members[member] = url
        untried = [endpoint for endpoint in self.urls if endpoint not in self._tried] if leader else []
        self._first = self.urls.index(self._members.get(leader) or next(iter(untried), url))

    def failed(self, url: str, *, timed_out: bool) -> None:
        self._tried.add(url)
        self._first = (self.urls.index(url) + 1) % len(self.urls)
        if timed_out:
            self._avoided_until[url] = time.monotonic() + AVOID_SECONDS
