"""How much is measured. `QUICK` only shows that the code works: its figures mean nothing."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Scale:
    turns: int  # rounds of loads that are compared (rounds.py)
    seconds: int  # of one load
    rounds: int  # of restarts, and of killed leaders
    keys: tuple[int, ...]  # the sizes of a store; the first one is that of all other loads
    kills: int  # of leaders, in a round

    @property
    def most_keys(self) -> int:
        return self.keys[-1]


FULL = Scale(turns=9, seconds=3, rounds=3, keys=(1_000, 10_000, 100_000, 1_000_000), kills=8)
QUICK = Scale(turns=1, seconds=1, rounds=1, keys=(1_000, 2_000, 5_000), kills=1)
