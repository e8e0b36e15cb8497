"""What has changed, as watches say it. Pure: bytes out.

One message a revision, whole. A message that is long is written in pieces, each made when there is room for it, so that
nothing of it waits in memory.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from oarlock.api.http.errors import ApiError, body_of
from oarlock.api.kv.responses import envelope, text_or_base64
from oarlock.kv import history
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.history import Change
from oarlock.machine import Trees

PIECE_BYTES: Final = 32 << 10
PIECE_CHANGES: Final = 256


class Form(NamedTuple):
    """How a watcher wants it."""

    lines: bool  # JSON, a line each; else server-sent events
    before: bool  # with what was there before


def event(trees: Trees, change: Change, before: bool) -> bytes:
    body: dict[str, Any]
    if change.deleted:
        name, text = text_or_base64("key", change.key)
        body = {"type": "delete", name: text, "mod_revision": change.revision}
    else:
        body = {"type": "put", **envelope(history.item_of(trees, change))}
    if before and (old := history.before(trees, change)) is not None:
        body["prev"] = envelope(old)
    return msgspec.json.encode(body)


def opened(form: Form, revision: int) -> bytes:
    """Of a change at `revision`: what comes before its events."""
    start = b'{"revision":%d,"events":[' % revision
    return start if form.lines else b"id: %d\nevent: change\ndata: %s" % (revision, start)


def closed(form: Form) -> bytes:
    return b"]}\n" if form.lines else b"]}\n\n"


def message(form: Form, revision: int, events: Sequence[bytes]) -> bytes:
    return b"".join((opened(form, revision), b",".join(events), closed(form)))


def progress(form: Form, revision: int, *, resumes: bool = True) -> bytes:
    """All up to `revision` has been sent. `resumes`: who comes back may begin after it."""
    data = b'{"revision":%d}' % revision
    if form.lines:
        return data + b"\n"
    return b"%sevent: progress\ndata: %s\n\n" % (b"id: %d\n" % revision if resumes else b"", data)


def problem(form: Form, error: ApiError) -> bytes:
    """The last word."""
    body = body_of(error)
    return body + b"\n" if form.lines else b"event: problem\ndata: %s\n\n" % body


class Part:
    """Some changes of one revision, and their events, which are made once for all who hear them."""

    def __init__(self, trees: Trees, revision: int, after: int) -> None:
        """`after`: the last change of it that is not looked at again; -1 for none."""
        place = (revision, after) if after >= 0 else (revision - 1, LAST_SUB)
        self.place = revision, after
        self.changes, self.more = history.changes(trees, *place, revision, PIECE_CHANGES)
        self._events: dict[tuple[int, bool], bytes] = {}

    def event(self, trees: Trees, number: int, before: bool) -> bytes:
        known = self._events.get((number, before))
        if known is None:
            known = self._events[number, before] = event(trees, self.changes[number], before)
        return known


class Pieces:
    """The message of one revision, piece by piece."""

    def __init__(self, form: Form, revision: int) -> None:
        self.form, self.revision = form, revision
        self.begun = False
        self.after = -1  # where the part of the revision begins that it is in,
        self._number = 0  # at which change it is there,
        self._cut = 0  # and how many bytes of its event have been sent
        self._first = True

    def next(self, trees: Trees, part: Part, wants: Any) -> tuple[bytes, bool]:
        """A piece, perhaps an empty one, and whether it was the last. `part`: the one at `after`; `wants(change)`: does
        it belong to the message?"""
        said = [] if self.begun else [opened(self.form, self.revision)]
        self.begun = True
        size = 0
        while self._number < len(part.changes) and size < PIECE_BYTES:
            if wants(part.changes[self._number]):
                text = part.event(trees, self._number, self.form.before)
                if not self._cut and not self._first:
                    said.append(b",")
                self._first = False
                some = text[self._cut : self._cut + PIECE_BYTES]
                said.append(some)
                size += len(some)
                self._cut += len(some)
                if self._cut < len(text):
                    break
                self._cut = 0
            self._number += 1
        if self._number < len(part.changes):
            return b"".join(said), False
        if part.more:
            self.after, self._number = part.changes[-1].sub, 0
            return b"".join(said), False
        said.append(closed(self.form))
        return b"".join(said), True
