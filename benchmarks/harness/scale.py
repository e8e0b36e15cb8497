"""Defines the sizes and durations of the benchmarks. `QUICK` only tests the code, and its figures are meaningless."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Scale:
    turns: int  # the number of rounds in a comparison of loads (rounds.py)
    seconds: int  # the duration of one load
    rounds: int  # the number of rounds in the restart and failover benchmarks
    keys: tuple[int, ...]  # the store sizes; the first is also the size for all other workloads
    kills: int  # the number of leaders that are killed in each round

    @property
    def most_keys(self) -> int:
        return self.keys[-1]


FULL = Scale(turns=9, seconds=3, rounds=3, keys=(1_000, 10_000, 100_000, 1_000_000), kills=8)
QUICK = Scale(turns=1, seconds=1, rounds=1, keys=(1_000, 2_000, 5_000), kills=1)
