"""Saves the log for an archiver that cannot list its store yet, and therefore does not know where its archive ends.

The backlog starts with the oldest entry that a member has. The follower later skips what the archive already holds.
The pages outlive the archiver. They are not encrypted, because the next archiver must read them.
A saved page never counts as confirmed, so it can neither start a timeline nor claim a time (safety rule 54, archives).
"""

import asyncio
from collections import deque
from compression import zstd
from contextlib import suppress
from pathlib import Path

import msgspec

from oarlock.archive.writing.members import Members
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.stash import Stash, Stashed
from oarlock.archive.writing.state import ArchiverState
from oarlock.errors import CallError
from oarlock.peers.log_page import EntryId, LogPage


class Backlog:
    def __init__(self, directory: Path, settings: ArchiverSettings, state: ArchiverState) -> None:
        self._stash, self._settings, self._state = Stash(directory, f"backlog-{settings.archive_id}"), settings, state
        self._pages: deque[Stashed] = deque()  # The label of a page is the index of its last entry.
        self._last: int | None = None  # the index from which the collection continues

    async def adopt(self) -> None:
        """Adds the pages that earlier archivers of the same archive have collected."""
        for stashed in await asyncio.to_thread(self._stash.adopt):
            self._append(stashed)

    def abandon(self) -> None:
        self._stash.abandon()

    async def collect(self, members: Members) -> None:
        """Runs until it is canceled."""
        while True:
            is_full = self._state.backlog_bytes + self._state.spool_bytes >= self._settings.spool_bytes
            if is_full or not await self.poll(members):
                await asyncio.sleep(self._settings.poll_seconds)

    async def poll(self, members: Members) -> bool:
        """Asks the members in turn until one is up to date. Returns True if more entries may be ready."""
        has_gap = False
        for url in members.urls:
            with suppress(CallError, OSError):
                page = await members.page(url, await _find_start(members, url) if self._last is None else self._last)
                if page.entries:
                    self._append(await asyncio.to_thread(self._save, page))
                    return page.entries[-1].index < page.applied.index
                if page.entries is not None and page.is_confirmed:
                    return False
                has_gap |= page.is_confirmed
            members.demote(url)
        if has_gap:  # A second archiver may have stored the missing entries, so the later ones are still useful.
            self._last = None
        return False

    async def take(self, after: int) -> LogPage | None:
        """Removes and returns the page that continues after an index, if there is one. Raises OSError."""
        while self._pages:
            stashed = self._pages.popleft()
            self._state.backlog_bytes -= stashed.size
            await asyncio.to_thread(self._stash.release, stashed)  # The file stays open, so the page is still readable.
            if int(stashed.label) > after:
                return _continuing(await asyncio.to_thread(_load, stashed), after)
        return None

    async def clear(self) -> None:
        pages, self._pages, self._last, self._state.backlog_bytes = self._pages, deque(), None, 0
        if pages:
            await asyncio.to_thread(self._stash.release, *pages)

    def _append(self, stashed: Stashed) -> None:
        self._pages.append(stashed)
        self._last = int(stashed.label)
        self._state.backlog_bytes += stashed.size

    def _save(self, page: LogPage) -> Stashed:
        assert page.entries
        return self._stash.put(str(page.entries[-1].index), zstd.compress(msgspec.msgpack.encode(page), level=1))


def _load(stashed: Stashed) -> LogPage:
    return msgspec.msgpack.decode(zstd.decompress(stashed.read()), type=LogPage)


def _continuing(page: LogPage, after: int) -> LogPage | None:
    """Returns the page as a member without a quorum would have sent it for `after`.

    A chunk with a state hash says that the archiver was up to date, so its late arrival would look like a wrong clock.
    """
    assert page.entries
    skipped = after + 1 - page.entries[0].index
    if skipped < 0:
        return None
    previous = EntryId.of(page.entries[skipped - 1]) if skipped else page.previous
    entries = page.entries[skipped:]
    return msgspec.structs.replace(page, is_confirmed=False, state_hash="", previous=previous, entries=entries)


async def _find_start(members: Members, url: str) -> int:
    """Returns the lowest index after which the member still has every entry. Raises CallError."""
    low, high = 0, (await members.page(url)).applied.index
    while low < high:
        middle = (low + high) // 2
        if (await members.page(url, middle)).entries is None:
            low = middle + 1
        else:
            high = middle
    return low
