"""Checks the settings of obstore's clients, and keeps the environment from overriding them.

obstore would read the `AWS_*` and `AZURE_*` variables itself. It lets some of them override its arguments, and panics
on some values. The clients are therefore created without those variables, and get only the values that were checked.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from ipaddress import IPv4Address
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from obstore.exceptions import BaseError

from oarlock.object_store.interface import StoreError

if TYPE_CHECKING:
    from obstore.store import ClientConfig

READ_TIMEOUT = "60s"  # obstore retries a stalled download only within its first three minutes.
_URL = re.compile(r"https?://([\w-]+(\.[\w-]+)*\.?|\[[0-9A-Fa-f:.]+\])(:\d+)?(/[\w./~%-]*)?", re.ASCII)


def read_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that are not empty. The values of a Secret often end in a newline, which is removed."""
    return {name: value.strip() for name, value in environment.items() if value.strip()}


def checked_text(name: str, value: str, *, must_be_ascii: bool = True) -> str:
    """The messages omit the value, which may be a secret."""
    if not value.isprintable():
        raise StoreError(f"{name} contains a line break or another control character: correct its value")
    if must_be_ascii and not value.isascii():
        raise StoreError(f"{name} contains a character that is not ASCII: correct its value")
    return value


def checked_url(what: str, url: str, example: str = "https://minio.example.com:9000") -> str:
    try:
        parts = urlsplit(url)
        labels = (parts.hostname or "").rstrip(".").split(".")
        if labels[-1].isdecimal():  # obstore reads such a name as an IPv4 address.
            IPv4Address(".".join(labels))
        is_valid = _URL.fullmatch(url) is not None and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise StoreError(f"{what} is not a valid URL: use a value such as {example}")
    return url


@contextmanager
def creating_client(subject: str, ca_certificate: bytes | None, *, is_reader: bool) -> Iterator[ClientConfig]:
    """Yields the HTTP options of a new client. Raises StoreError if obstore rejects the client's settings.

    Use it before other threads start, because it changes the process's environment for a moment.
    """
    options: ClientConfig = {"allow_http": True, "timeout": "10min", "connect_timeout": "10s"}
    if is_reader:  # An upload receives nothing until it is complete, so only other requests can have this limit.
        options["read_timeout"] = READ_TIMEOUT
    if ca_certificate is not None:
        options["root_certificate"] = ca_certificate
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(("AWS_", "AZURE_"))}
    try:
        yield options
    except (BaseError, ValueError) as error:
        reason = " ".join(str(error).partition("\n\nDebug source:")[0].split())
        raise StoreError(f"the settings for {subject} are not valid: {reason}") from None
    finally:
        os.environ.update(hidden)
