"""What a command may depend on besides its arguments and the state: the same on every member."""

from __future__ import annotations

import random
from uuid import UUID


class Context:
    """`time`: seconds of cluster time, which begins at 0 with the cluster and never goes back.
    `wall_time`: the leader's clock in Unix seconds, which may jump.
    `index`: this command's own number. It grows, and no two commands share one.
    `version`: the version of the class that is in force."""

    __slots__ = ("_random", "_seed", "index", "time", "version", "wall_time")

    def __init__(self, index: int, time: float, wall_time: float, version: int, seed: str) -> None:
        self.index, self.time, self.wall_time, self.version = index, time, wall_time, version
        self._seed = seed
        self._random: random.Random | None = None

    @property
    def random(self) -> random.Random:
        if self._random is None:
            self._random = random.Random(self._seed)
        return self._random

    def uuid(self) -> UUID:
        """A new one with each call."""
        return UUID(int=self.random.getrandbits(128), version=4)
