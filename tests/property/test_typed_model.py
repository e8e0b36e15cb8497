"""A user's machine against plain dicts: random commands, exceptions at any point, crashes at any commit, any grouping.

One member applies each command by itself; another gets them in batches, with slices that end anywhere, and loses every
job that a crash struck before its commit. Both hold what the dicts hold, and the same state hash.
"""

import copy
import random
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.support.old_entries import legacy_activation, legacy_call
from tests.support.state_machine_driver import TickingClock, never

from oarlock import Machine, Rejected, Table, Value, command
from oarlock.machine import Batch, Command, Environment, encode_batch
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed import TypedMachine, metadata
from oarlock.typed.rows.digest import add_digests, digest
from oarlock.typed.rows.stored import ROW_RECORDS

KEYS = ["", "a", "a\0", "ab", "b", "é"]


class Stumbled(BaseException):
    """Not even an Exception."""


class Model:
    """The same state as dicts."""

    def __init__(self) -> None:
        self.numbers: dict[str, int] = {}
        self.lists: dict[tuple[int, str], list[int]] = {}
        self.last: Any = None


def play(state: Any, steps: list[Any]) -> list[Any]:
    """What a command does, on the machine or on the model alike."""
    seen: list[Any] = []
    for kind, key, number in steps:
        row_key = (number % 3, key)
        match kind:
            case "set":
                state.numbers[key] = number
            case "pop":
                seen.append(state.numbers.pop(key, None))
            case "append":
                state.lists.setdefault(row_key, []).append(number)
            case "change":
                for one in state.lists.values():
                    one.append(number)
            case "drop":
                state.lists.pop(row_key, None)
            case "look":
                seen.append([sorted(state.numbers), len(state.lists), [list(one) for one in state.lists.values()]])
            case "reject":
                raise Rejected("no")
            case "stumble":
                raise Stumbled
    return seen


class Played(Machine):
    numbers: Table[str, int]
    lists: Table[tuple[int, str], list[int]]
    last: Value[list[int]] = Value([])

    @command
    def play(self, steps: list[tuple[str, str, int]]) -> list[Any]:
        return play(self, steps)


STEP = st.tuples(
    st.sampled_from(["set", "set", "pop", "append", "append", "change", "drop", "look", "reject", "stumble"]),
    st.sampled_from(KEYS),
    st.integers(-(2**40), 2**40),
)


def _entries(commands: list[list[Any]], sizes: random.Random) -> list[Entry]:
    """The log: a version, then the commands in batches."""
    machine = TypedMachine(Played)
    entries = [Entry(1, 1, EntryKind.MACHINE, 0, legacy_activation(machine, 1))]
    left = [Command(legacy_call(Played._commands["play"], (steps,), {})) for steps in commands]
    while left:
        size = sizes.randint(1, 4)
        batch, left = left[:size], left[size:]
        entries.append(Entry(len(entries) + 1, 1, EntryKind.COMMANDS, 0, encode_batch(Batch(0, tuple(batch)))))
    return entries


def _apply(environment: Environment, entries: list[Entry], chance: random.Random | None) -> None:
    """All of them; with `chance` in jobs of any length, in slices of one step, and some jobs are lost."""
    while environment.applied.index < len(entries):
        start = environment.applied.index
        many = chance.randint(1, 3) if chance is not None else 1
        job = environment.begin(entries[start : start + many])
        clock = TickingClock() if chance is not None else never
        lost = chance is not None and chance.random() < 0.3
        while not job.run(0.5, clock):
            if lost and chance is not None and chance.random() < 0.3:
                break
        if lost:
            job.abort()
        else:
            job.commit()


@settings(max_examples=120, deadline=None)
@given(commands=st.lists(st.lists(STEP, max_size=6), max_size=12), seed=st.integers(0, 2**32))
@example(commands=[[("set", "a", 1)], [("pop", "a", 0)]], seed=0)  # Random commands rarely delete a stored row.
def test_custom_state_machine_matches_a_model_of_plain_dicts(
    tmp_path_factory: pytest.TempPathFactory, commands: list[list[Any]], seed: int
) -> None:
    model = Model()
    for steps in commands:
        trial = copy.deepcopy(model)
        try:
            play(trial, [*steps])
        except Rejected, Stumbled:
            continue
        model = trial
    home: Path = tmp_path_factory.mktemp("typed")
    chance = random.Random(seed)
    entries = _entries(commands, chance)
    hashes = []
    for name, luck in (("one", None), ("other", chance)):
        machine = TypedMachine(Played)
        environment = Environment.open(home / name, machine)
        _apply(environment, entries, luck)
        with environment.reader() as trees:
            state = machine.view(trees, 0)
            assert dict(state.numbers.items()) == model.numbers
            assert dict(state.lists.items()) == model.lists
            assert (len(state.numbers), len(state.lists)) == (len(model.numbers), len(model.lists))
            total = 0
            for row, value in ROW_RECORDS.scan(trees):
                total = add_digests(total, digest(row, value))
            assert metadata.read_metadata(trees).digest == total.to_bytes(16, "big")
        hashes.append(environment.state_hash)
        environment.close()
    assert hashes[0] == hashes[1]
