"""Parses the members' URLs, and decides in which order a client tries them. This module does no I/O."""

import re
import time
from collections.abc import Callable, Iterable

import httpx

from oarlock.base.urls import is_base_url
from oarlock.client.cluster_identity import ClusterIdentity

DEFAULT_ENDPOINTS = "http://127.0.0.1:2379"
AVOID_SECONDS = 30.0
"""How long an endpoint stays at the end of the client's list after a request to it has timed out.

This applies even if the endpoint is the leader.
"""

_CREDENTIALS = re.compile(r"(?<=//)[^/]*@|^[^/]*@")


def without_credentials(url: str) -> str:
    """Returns the URL without its user name and password, for use in error messages."""
    return _CREDENTIALS.sub("", url)


def parse_urls(texts: Iterable[str]) -> list[str]:
    """Accepts URLs, and URLs separated by commas. Raises ValueError."""
    urls = [url.strip().rstrip("/") for text in texts for url in text.split(",") if url.strip()]
    for position, url in enumerate(urls):
        if not is_base_url(url):
            # A comma in a password splits the URL in two. The first part has no @, but still has credentials to hide.
            rest = next((later for later in urls[position + 1 :] if "@" in later), "://")
            shown = re.sub(r"(?s)^(\w+://)?.*@", r"\1", url if "://" in rest else url + rest)
            raise ValueError(f"{shown!r} is not the URL of a member; use the form {DEFAULT_ENDPOINTS}")
    return urls


class Endpoints:
    """The member URLs that one client connects to.

    Threads share this object without a lock. A race is harmless, because it can change only the order of the attempts.

    `urls` are distinct. If they can change, pass a function that returns them, such as `Credentials.urls`.
    """

    def __init__(self, urls: list[str] | Callable[[], list[str]]) -> None:
        self._latest = urls if callable(urls) else lambda: urls
        self.cluster = ClusterIdentity(self._latest)
        self._first = 0  # the index of the leader's URL, if the leader is known
        self._members: dict[str, str] = {}  # the URL of each node ID
        self._tried: set[str] = set()
        self._avoided_until: dict[str, float] = {}

    @property
    def urls(self) -> list[str]:
        return self._latest()

    def changed_since(self, urls: list[str]) -> bool:
        """Returns True if the endpoints or their credentials have changed since `self.urls` was this list."""
        return self._latest() is not urls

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
        now, first, urls = time.monotonic(), self._first, self.urls
        rotated = urls[first:] + urls[:first]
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
        urls = self.urls
        untried = [endpoint for endpoint in urls if endpoint not in self._tried] if leader else []
        for preferred in (self._members.get(leader), *untried, url):
            if preferred in urls:
                self._first = urls.index(preferred)
                break

    def failed(self, url: str, *, timed_out: bool) -> None:
        self._tried.add(url)
        if url in (urls := self.urls):
            self._first = (urls.index(url) + 1) % len(urls)
        if timed_out:
            self.avoid(url)

    def avoid(self, url: str) -> None:
        self._avoided_until[url] = time.monotonic() + AVOID_SECONDS
