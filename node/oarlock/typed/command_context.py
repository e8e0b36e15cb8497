"""Defines `Context`, which gives commands a time and random numbers that are the same on every member."""

from __future__ import annotations

import random
from uuid import UUID


class Context:
    """The deterministic inputs of a command, available as `self.context`. They are the same on every member.

    * `time`: the cluster time in seconds. It starts at 0 when the cluster is bootstrapped and never decreases, so use
      it for durations and expiry. It is not Unix time.
    * `wall_time`: the leader's clock as Unix time in seconds. It may jump in either direction.
    * `index`: the sequence number of this command. It increases with each command, so it can serve as a unique ID. It
      is not the log index.
    * `version`: the active version of the class. During a rolling update, it can be lower than `Machine.version`.

    In a query or a read, `time` and `index` come from the applied state, and `wall_time` is 0.
    """

    __slots__ = ("_random", "_seed", "index", "time", "version", "wall_time")

    def __init__(self, index: int, time: float, wall_time: float, version: int, seed: str) -> None:
        self.index, self.time, self.wall_time, self.version = index, time, wall_time, version
        self._seed = seed
        self._random: random.Random | None = None

    @property
    def random(self) -> random.Random:
        """A random number generator that produces the same sequence on every member.

        It is seeded separately for each command. The seed is predictable, so do not use it for secrets.
        """
        if self._random is None:
            self._random = random.Random(self._seed)
        return self._random

    def uuid(self) -> UUID:
        """Returns a new version 4 UUID from `random`, so that every member generates the same UUIDs."""
        return UUID(int=self.random.getrandbits(128), version=4)
