"""Tracks the configurations in the log, so that a truncation can restore the previous configuration (thesis 4.1).

Invariants:
* The latest *appended* configuration is active, whether or not it is committed (safety rule 14, joint consensus).
* The oldest tracked configuration has an index at or before the start of the log, and may come from a snapshot. A
  truncation therefore always has a configuration to fall back to.
"""

from collections.abc import Iterable, Iterator

import msgspec

from oarlock.raft.errors import RemoteError
from oarlock.raft.types import Configuration, Entry, EntryKind, PlacedConfiguration

NOTHING_PLACED = PlacedConfiguration(0, 0, Configuration())
"""The configuration of a member with an empty log. Such a member does not participate in any cluster."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Configuration)


def encode(configuration: Configuration) -> bytes:
    return _encoder.encode(configuration)


def placed_of(entry: Entry) -> PlacedConfiguration:
    """Decodes a CONFIGURATION entry. Raises RemoteError if the data is malformed or lists no voters."""
    try:
        configuration = _decoder.decode(entry.data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise RemoteError("undecodable configuration") from error
    if not configuration.voters:
        raise RemoteError("configuration without voters")
    return PlacedConfiguration(entry.index, entry.term, configuration)


def placed_in(entries: Iterable[Entry]) -> list[PlacedConfiguration]:
    return [placed_of(entry) for entry in entries if entry.kind == EntryKind.CONFIGURATION]


class Configurations:
    __slots__ = ("_placed", "latest")

    def __init__(self, base: PlacedConfiguration, later: Iterable[PlacedConfiguration]) -> None:
        self._placed = [base, *later]
        self.latest = self._placed[-1]  # An attribute is faster than a property, and every loop iteration reads this.

    @property
    def previous(self) -> PlacedConfiguration:
        """The second most recent configuration. If only one configuration is known, that configuration is returned."""
        return self._placed[-2] if len(self._placed) > 1 else self._placed[-1]

    def newest_first(self) -> Iterator[PlacedConfiguration]:
        return reversed(self._placed)

    def at(self, index: int) -> PlacedConfiguration:
        """Returns the configuration that was active at `index`.

        To get the committed configuration, pass the commit index.
        """
        if self._placed[-1].index <= index:  # This is the common case.
            return self._placed[-1]
        for placed in reversed(self._placed):
            if placed.index <= index:
                return placed
        return self._placed[0]

    def append(self, placed: PlacedConfiguration) -> None:
        self._placed.append(placed)
        self.latest = placed

    def truncate(self, index: int) -> bool:
        """Drops the configurations at or after `index`. Returns whether the latest configuration changed."""
        before = self.latest
        while len(self._placed) > 1 and self._placed[-1].index >= index:
            self._placed.pop()
        self.latest = self._placed[-1]
        return self.latest is not before

    def compact(self, index: int) -> None:
        while len(self._placed) > 1 and self._placed[1].index <= index:
            self._placed.pop(0)

    def restart(self, placed: PlacedConfiguration) -> None:
        self._placed = [placed]
        self.latest = placed
