"""Distinguishes a cluster from a copy that runs on cloned data directories (safety rule 38, copy isolation).

Each installation of a cluster has a name, which is called its scope. The empty string means that there is no scope.
This module does no I/O and imports nothing else from Oarlock.
"""

import re
from urllib.parse import urlsplit

MAX_SCOPE_BYTES = 256
_POD_HOST = re.compile(r"(?P<name>[^.]+)-[0-9]+\.(?P=name)-peers\.(?P<namespace>[^.]+)\.svc(\..*)?")
_UNKNOWN_DOMAIN = ".copied.invalid"  # RFC 6761 reserves .invalid, so these names never resolve.


def check_scope(scope: str) -> None:
    """Raises ValueError if the text is not a valid scope."""
    if not scope.isprintable() or scope != scope.strip() or len(scope.encode()) > MAX_SCOPE_BYTES:
        raise ValueError(
            f"{scope!r} is not a valid scope: use at most {MAX_SCOPE_BYTES} bytes of printable text, without leading"
            " or trailing spaces"
        )


def scope_of(url: str) -> str:
    """Returns `NAMESPACE/NAME` for the URL of a Pod that the operator manages, and "" for any other URL."""
    match = _POD_HOST.fullmatch(_host(url))
    return f"{match['namespace']}/{match['name']}" if match else ""


def scopes_differ(scope: str, url: str, other_scope: str, other_url: str) -> bool:
    """Returns True if the scopes and peer URLs of two members show that they belong to different installations.

    A member may report no scope, because it has not been restarted with a scope yet. For such a member,
    this function uses the default scope, which `scope_of` derives from the member's URL.

    An administrator adds `--scope` to one member at a time, so for a while only some members of a cluster have it. A
    member with an explicit scope and a member without one therefore count as the same installation if their default
    scopes are equal.
    """
    default, other_default = scope_of(url), scope_of(other_url)
    ours, theirs = scope or default, other_scope or other_default
    if not ours or not theirs or ours == theirs:
        return False
    return not (default == other_default and default in (ours, theirs))


def address_of(url: str) -> str:
    """Returns the URL without its scheme, so that a switch from http to https does not count as a new address."""
    return url.partition("://")[2].rstrip("/").lower()


def sibling_url(own_url: str, name: str) -> str:
    """Derives the URL of the member `name` from `own_url`, the URL of another member of the same installation.

    If the URL of `name` cannot be derived, returns a placeholder URL whose host name never resolves.
    """
    host = _host(own_url)
    pod, _, domain = host.partition(".")
    if scope_of(own_url) and scope_of(f"//{name}.{domain}"):
        return own_url.lower().replace(f"//{pod}.", f"//{name}.", 1)
    return f"http://{name}{_UNKNOWN_DOMAIN}:1"


def may_follow(own_url: str, url: str) -> bool:
    """Returns whether a tool may contact `url`, which it found in the configuration of the member at `own_url`.

    The configuration of a copied member can list the members of the original cluster, and those must not be contacted.
    """
    return not _host(url).endswith(_UNKNOWN_DOMAIN) and not scopes_differ("", own_url, "", url)


def _host(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""
