"""Defines the sizes and durations of a benchmark."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Scale:
    turns: int  # the number of rounds in a comparison of loads (rounds.py)
    seconds: int  # the duration of one load
    keys: tuple[int, ...]  # the store sizes, for the workloads that depend on the size
