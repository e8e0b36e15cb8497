"""Tests random releases of a class under changing leaders, with rollbacks (safety rule 34, mixed versions).

One member runs every release. A reference member runs only the releases that are activated, and only from their
activation on. After each step, both must store the same bytes, including index entries and timers. A plain dict also
predicts the value of each field.
"""

import dataclasses
import random
from collections import Counter
from typing import Any, NamedTuple
from uuid import uuid4

import msgspec
import pydantic
import pytest
from tests.support.stored_rows import stored_rows

from oarlock import Error, Index, Machine, Removed, Table, command
from oarlock.testing import LocalMember

# All functions agree on the lowest and the highest text, so a sample of the entries does not reveal a change.
FUNCTIONS = [lambda row: row.text, lambda row: row.text.lower(), lambda row: row.text.replace("a", "e")]
TEXTS = ["0", "mAx", "max", "zz"]


class Column(NamedTuple):
    default: Any
    is_generated: bool = False
    is_removed: bool = False


class Release(NamedTuple):
    version: int
    columns: dict[str, Column]
    function: int | None
    tables: frozenset[str]

    @property
    def stored(self) -> dict[str, Any]:
        return {name: column.default for name, column in self.columns.items() if not column.is_removed}


def successor(active: Release, rng: random.Random) -> Release:
    columns = {name: column for name, column in active.columns.items() if not column.is_removed or rng.random() < 0.3}
    for name in rng.sample("abc", 2):
        if name in active.stored:
            columns[name] = columns[name]._replace(is_removed=rng.random() < 0.7)
        else:
            columns.pop(name, None)
            columns[name] = Column(rng.choice([int, str])(rng.randrange(100)), is_generated=rng.random() < 0.4)
    function = rng.choice([None, 0, 1, 2]) if rng.random() < 0.5 else active.function
    return Release(active.version + 1, columns, function, active.tables | {f"log{rng.randrange(6)}"})


def record(kind: str, fields: list[tuple[str, Any, dict[str, Any]]]) -> Any:
    if kind == "pydantic":
        return pydantic.create_model("Row", **{name: (hint, pydantic.Field(**how)) for name, hint, how in fields})
    if kind == "struct":
        return msgspec.defstruct("Row", [(name, hint, msgspec.field(**how)) for name, hint, how in fields])
    return dataclasses.make_dataclass("Row", [(name, hint, dataclasses.field(**how)) for name, hint, how in fields])


def build(release: Release, kind: str, inactive: set[str]) -> Any:
    """Returns the class. Only the factories of the `inactive` fields are random, so that both members can agree."""

    def declare(name: str, column: Column) -> tuple[str, Any, dict[str, Any]]:
        hint = type(column.default)

        def generate() -> Any:
            return hint(uuid4().int) if name in inactive else column.default

        how = {"default_factory": generate} if column.is_generated else {"default": column.default}
        return name, Removed[hint] if column.is_removed else hint, how

    row = record(kind, [("text", str, {}), *(declare(*item) for item in release.columns.items())])

    class Base(Machine):
        version = release.version
        rows: Table[int, row]
        nested: Table[int, dict[str, list[row | None]]]

        @command
        def put(self, key: int, text: str) -> None:
            self.rows.setdefault(key, row(text="")).text = text

        @command
        def delete(self, key: int) -> None:
            self.rows.pop(key, None)

        @command
        def assign(self, key: int, name: str, value: int | str) -> None:
            setattr(self.rows[key], name, value)

        @command
        def copy(self, key: int) -> None:
            self.nested.setdefault(key, {"copies": []})["copies"].append(self.rows.get(key))
            self.context.after(60, self.remind, self.rows.get(key))

        @command
        def remind(self, value: row | None) -> None: ...

        @command
        def log(self, table: str) -> None:
            getattr(self, table)[self.context.index] = 1

    members = {} if release.function is None else {"order": Index("rows", FUNCTIONS[release.function])}
    return type(
        "Store", (Base,), {"__annotations__": dict.fromkeys(sorted(release.tables), Table[int, int]), **members}
    )


class Rollout:
    def __init__(self, seed: int, kind: str) -> None:
        self.rng, self.kind, self.inactive = random.Random(seed), kind, set()
        self.active = Release(1, {"a": Column(0)}, 0, frozenset({"log0"}))
        self.first = build(self.active, kind, self.inactive)
        self.member, self.reference = LocalMember(self.first), LocalMember(self.first)
        self.model: dict[int, dict[str, Any]] = {}
        self.events: Counter[str] = Counter()

    def release(self) -> None:
        new = successor(self.active, self.rng)
        cls = build(new, self.kind, self.inactive)
        self.inactive.update(new.columns.keys() - self.active.stored.keys())
        for _ in range(self.rng.randint(1, 2)):
            self.member.upgrade(cls, activate=False)
            self.lead(new)
            self.member.roll_back()
            self.lead(self.active)
        self.inactive.clear()
        if self.rng.random() < 0.6:
            self.member.upgrade(cls)
            self.reference.upgrade(cls)
            self.events["removed"] += len(self.active.stored.keys() - new.stored.keys())
            self.active = new
            for key, row in self.model.items():
                self.model[key] = {name: row.get(name, value) for name, value in (new.stored | {"text": ""}).items()}
        self.compare()

    def lead(self, leader: Release) -> None:
        is_restricted = self.active.function not in (None, leader.function)
        assert self.member.restricted_tables == (("rows",) if is_restricted else ())
        for _ in range(6):
            self.step(leader, is_restricted)
            self.compare()

    def step(self, leader: Release, is_restricted: bool) -> None:
        rng, cls, model = self.rng, self.first, self.model
        key, action = rng.randrange(5), rng.choice(["put", "put", "assign", "assign", "delete", "copy", "log"])
        if action == "copy":
            self.call(cls.copy, key, is_refused=False)
        elif action == "log":
            table = rng.choice(sorted(leader.tables))
            self.call(cls.log, table, is_refused=table not in self.active.tables)
        elif action == "delete":
            if self.call(cls.delete, key, is_refused=is_restricted and key in model):
                model.pop(key, None)
        elif action == "assign" and key in model and leader.stored:
            name = rng.choice(sorted(leader.stored))
            value = type(leader.stored[name])(rng.randrange(100, 1 << 60))
            if self.call(cls.assign, key, name, value, is_refused=is_restricted or name not in self.active.stored):
                model[key][name] = value
        else:
            text = rng.choice([text for text in TEXTS if text != model.get(key, {}).get("text")])
            if self.call(cls.put, key, text, is_refused=is_restricted):
                model.setdefault(key, self.active.stored)["text"] = text

    def call(self, *call: Any, is_refused: bool) -> bool:
        self.events["refused" if is_refused else "accepted"] += 1
        if is_refused:
            with pytest.raises(Error, match="not active yet"):
                self.member.do(*call)
        else:
            self.member.do(*call)
            self.reference.do(*call)
        return not is_refused

    def compare(self) -> None:
        assert stored_rows(self.member) == stored_rows(self.reference)
        with self.member.read() as state:
            names = ["text", *self.active.stored]
            assert {key: {name: getattr(row, name) for name in names} for key, row in state.rows.items()} == self.model


@pytest.mark.long
@pytest.mark.parametrize("kind", ["dataclass", "struct", "pydantic"])
@pytest.mark.parametrize("seed", range(3))
def test_a_version_that_is_not_active_leaves_no_trace(seed: int, kind: str) -> None:
    rollout = Rollout(seed, kind)
    with rollout.member, rollout.reference:
        for _ in range(10):
            rollout.release()
    assert all(rollout.events[name] for name in ("accepted", "refused", "removed"))
