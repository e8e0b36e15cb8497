"""Rule 50 (record checks): a flipped bit in a key or a record never changes a result, and every full check finds it."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from tests.support.record_damage import flipped, scrub, spans_of
from tests.support.state_machine_driver import WALL_MS, Driver, apply, never

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.etcd_snapshot.export_buckets import buckets_of
from oarlock.kv import KvMachine, encode_compact, encode_delete, encode_put, get, list_page
from oarlock.kv.commands import Compare, DeleteKeys, Enter, GrantLease, Operator, RevokeLease, Target, Txn, encode
from oarlock.kv.encoding import escape
from oarlock.kv.leases import leases
from oarlock.kv.reads import browsing, history
from oarlock.kv.reads.revision_hash import RevisionHasher
from oarlock.machine import Batch, Command, Environment, RecordDamaged, StateDamaged, Trees, encode_batch
from oarlock.machine.auth.tokens import IssueToken, encode_change
from oarlock.machine.command import MEMBER
from oarlock.machine.integrity.verify import Check, inspect, run_check
from oarlock.machine.permissions import Permissions
from oarlock.raft.types import Entry, EntryKind

FLIPS = 150
KEYS = [b"k/%02d/" % number + b"x" * (number % 3 * 150) for number in range(12)]
KEYED = Command(encode_put(b"once", b"1"), "request", bytes(16))
COMMANDS = [
    *(Command(encode_put(key, b"new")) for key in KEYS[::2]),
    KEYED,
    Command(encode(Txn((Compare(b"k/", Target.VALUE, Operator.NE, b"?", True),), (DeleteKeys(b"k/0", True),), ()))),
    Command(encode(Enter(b"lock", b"", 3, waits=False))),
    Command(encode(RevokeLease(1))),
    Command(encode_put(b"large", bytes(5000))),
    Command(encode_compact(30)),
]


def fill(driver: Driver, rng: random.Random) -> None:
    issue = encode_change(IssueToken("app", bytes(32), Permissions()))
    driver.version(2)
    driver.command(Command(issue, by=MEMBER, of_access=True))
    driver.version(PAGED_RECORDS_SINCE)
    driver.time_ms = 20_000
    driver.commands(*(encode_put(key, rng.randbytes(rng.choice((0, 9, 9, 3000, 9000)))) for key in KEYS * 3))
    driver.commands(*map(encode_delete, KEYS[::4]), KEYED, *(encode(GrantLease(n, 9000)) for n in (1, 2, 3)))
    driver.commands(*(encode(Enter(b"lock", b"v", lease, waits=True)) for lease in (1, 2)), encode_compact(14))
    driver.maintain()


def build(directory: Path, rng: random.Random) -> bytes:
    with closing(Driver(directory / "source", KvMachine())) as driver:
        fill(driver, rng)
        driver.environment.copy_to(directory / "copy")
    return (directory / "copy").read_bytes()


def events(trees: Trees) -> object:
    changes, _ = history.changes(trees, 20, 0, 99, 99)
    return [(c.key, c.deleted or history.item_of(trees, c), history.previous_version(trees, c)) for c in changes]


def old_hash(trees: Trees) -> object:
    hasher = RevisionHasher(20)
    return hasher.step(trees), hasher.value


READS: list[Callable[[Trees], object]] = [
    *(partial(get, key=key, revision=revision) for key in KEYS for revision in (None, 20)),
    *(partial(history.last_change, key=key) for key in KEYS),
    list_page,
    partial(list_page, prefix=b"k/0", revision=20, keys_only=True),
    events,
    old_hash,
    lambda trees: browsing.list_level(trees, b"k/", b"", 99, browsing.PreviewReader()),
    lambda trees: browsing.list_versions(trees, KEYS[5], None, 9),
    lambda trees: browsing.list_locks(trees, [(b"", None)], b"", 9),
    lambda trees: (leases.list_leases(trees, 0, 9), leases.leases_granted_after(trees, 0, 9)),
    lambda trees: (leases.get_lease(trees, 2), leases.keys_of(trees, 2, 9)),
    lambda trees: [list(entries) for entries in buckets_of(trees, lambda *_: None, has_permissions=False).values()],
]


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
