"""Rule 50 (record checks): a flipped bit in a key or a record never changes a result, and every full check finds it."""

import random
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.property.kv.damaged_store import COMMANDS, READS, fill
from tests.support.record_damage import flipped, scrub, spans_of
from tests.support.state_machine_driver import WALL_MS, Driver, apply, never

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import KvMachine, encode_put, get, list_page
from oarlock.kv.commands import DeleteKeys, Txn, encode
from oarlock.kv.encoding import escape
from oarlock.machine import Batch, Command, Environment, RecordDamaged, StateDamaged, encode_batch
from oarlock.machine.integrity.verify import Check, inspect, run_check
from oarlock.raft.types import Entry, EntryKind

FLIPS = 150


def build(directory: Path, rng: random.Random) -> bytes:
    with closing(Driver(directory / "source", KvMachine())) as driver:
        fill(driver, rng)
        driver.environment.copy_to(directory / "copy")
    return (directory / "copy").read_bytes()


def observations(environment: Environment) -> Iterator[object]:
    """Yields the results of all reads and commands. Like a member, it applies nothing after a failed entry."""
    yield environment.state_hash
    for read in READS:
        try:
            with environment.reader() as trees:
                yield read(trees)
        except RecordDamaged:
            yield RecordDamaged
    try:
        for command in COMMANDS:
            data = encode_batch(Batch(WALL_MS, (command,)))
            yield apply(environment, [Entry(environment.applied.index + 1, 1, EntryKind.COMMANDS, 0, data)])
            yield environment.state_hash
        while environment.maintain(1.0, never):
            pass
        with environment.reader() as trees:
            yield list_page(trees), list_page(trees, revision=30)
    except RecordDamaged:
        yield RecordDamaged


@pytest.mark.parametrize("seed", range(2))
def test_flipped_bit_never_changes_a_result_and_is_found(tmp_path: Path, seed: int) -> None:
    rng, path = random.Random(seed), tmp_path / "copy"
    intact = build(tmp_path, rng)
    assert run_check(Check(bytes(path)), KvMachine()).kind == "intact"
    with closing(Environment.open(path, KvMachine())) as environment:
        expected = list(observations(environment))
    assert RecordDamaged not in expected
    spans, found = list(spans_of(intact)), Counter[str]()
    branches = [span for span in spans if span.kind == "branch"]
    for span in rng.choices(spans, k=FLIPS) + rng.choices(branches, k=FLIPS // 10):
        bit = 8 * span.start + rng.randrange(8 * rng.choice((span.size, min(span.size, 4))))
        path.write_bytes(flipped(intact, bit))
        verdict = run_check(Check(bytes(path)), KvMachine()).kind
        # A changed key in a branch page is harmless while it still separates the same records.
        assert verdict == "damaged" or (verdict, span.kind) == ("intact", "branch"), (span, bit)
        found[span.kind] += verdict == "damaged"
        if verdict == "damaged":
            with pytest.raises(StateDamaged):
                inspect(path, KvMachine())
        try:
            environment = Environment.open(path, KvMachine())
        except RecordDamaged:
            continue
        with closing(environment):
            if verdict == "damaged":
                with pytest.raises(RecordDamaged):
                    scrub(environment)
            for actual, wanted in zip(list(observations(environment)), expected, strict=False):
                assert actual in (wanted, RecordDamaged), (span, bit)
    assert set(+found) == {"key", "data", "branch"}


@pytest.mark.parametrize(
    ("write", "value"),
    [(encode_put(b"key", b"new"), b"new"), (encode(Txn((), (DeleteKeys(b"k", True),), ())), None)],
    ids=["put", "range deletion"],
)
def test_a_flipped_revision_of_an_old_version_never_hides_a_new_version(tmp_path: Path, write, value) -> None:
    """The search for a key's newest version passes such a record on the left, but an insertion passes on the right."""
    path = tmp_path / "copy"
    with closing(Driver(tmp_path / "source", KvMachine())) as driver:
        driver.version(PAGED_RECORDS_SINCE)
        driver.commands(*(encode_put(b"key", b"old") for _ in range(200)))
        driver.environment.copy_to(path)
    intact, outcomes = path.read_bytes(), set[object]()
    for found in re.finditer(re.escape(escape(b"key")) + b"\xff{7}", intact):  # in the leaves and in the branch page
        path.write_bytes(flipped(intact, 8 * (found.end() - 1)))
        with closing(Environment.open(path, KvMachine())) as environment:
            try:
                data = encode_batch(Batch(WALL_MS, (Command(write),)))
                apply(environment, [Entry(environment.applied.index + 1, 1, EntryKind.COMMANDS, 0, data)])
                with environment.reader() as trees:
                    outcomes.add(item.value if (item := get(trees, b"key")) else None)
            except RecordDamaged:
                outcomes.add(RecordDamaged)
    assert outcomes == {value, RecordDamaged}
