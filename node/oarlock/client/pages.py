"""Decodes the pages of a listing. A list can have millions of keys, so no Python function is called for each key."""

from base64 import b64decode
from collections.abc import Iterable
from typing import NamedTuple

import httpx
import msgspec

from oarlock.client.responses import Item, foreign_response


class KeyInfo(NamedTuple):
    """A key without its value, as returned by `list` with `keys_only=True`. The fields are the same as in `Item`."""

    key: str
    revision: int
    version: int
    lease: str = ""


class KeyInfoListing(list[KeyInfo]):
    """The list that `list` returns with `keys_only=True`. Its attribute `revision` is the same as in `Listing`."""

    def __init__(self, items: Iterable[KeyInfo] = (), revision: int = 0) -> None:
        super().__init__(items)
        self.revision = revision


class _Entry(msgspec.Struct, gc=False):
    mod_revision: int
    version: int
    key: str = ""
    key_b64: str = ""
    value: str = ""
    value_b64: str = ""
    lease: str = ""


class Page(msgspec.Struct, gc=False):
    items: list[_Entry]
    revision: int
    next: str = ""


_decode = msgspec.json.Decoder(Page).decode


def page_of(response: httpx.Response) -> Page:
    try:
        return _decode(response.content)
    except msgspec.DecodeError:
        raise foreign_response(response) from None


def items_of(page: Page) -> list[Item]:
    new = tuple.__new__  # The constructor of a NamedTuple is a Python function.
    return [
        new(
            Item,
            (
                entry.key or _binary_key(entry),
                b64decode(entry.value_b64) if entry.value_b64 else entry.value.encode(),
                entry.mod_revision,
                entry.version,
                entry.lease,
            ),
        )
        for entry in page.items
    ]


def key_infos_of(page: Page) -> list[KeyInfo]:
    new = tuple.__new__
    return [
        new(KeyInfo, (entry.key or _binary_key(entry), entry.mod_revision, entry.version, entry.lease))
        for entry in page.items
    ]


def _binary_key(entry: _Entry) -> str:
    return b64decode(entry.key_b64).decode("utf-8", "surrogateescape")
