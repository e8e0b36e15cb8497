"""Fills a key-value store with a seeded random history, and describes everything that clients can read from a store."""

import random
from typing import NamedTuple

from tests.support.models.range_commands import RangeCommands
from tests.support.state_machine_driver import Driver, TickingClock

from oarlock.cluster.versions import PAGED_RECORDS_SINCE, RANGES_SINCE
from oarlock.kv import MAX_KEY_BYTES, KeyValue, encode_compact, encode_put, list_page
from oarlock.kv.commands import Begin, Enter, GrantLease, RevokeLease, encode
from oarlock.kv.leases.leases import MAX_LEASES, list_leases
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads import history
from oarlock.machine import Trees

KEYS = (b"\0", b"a", b"a/1", b"a/2", b"abcdefgh", b"b", b"\xff\xff", b"k" * MAX_KEY_BYTES)
LEASES = (1, 200, 1 << 62)
NEGATIVE_LEASE = (1 << 64) - 5
VALUE_SIZES = (1, 127, 128, 2100, 4096, 20_000)


def fill(driver: Driver, seed: int, steps: int, leases: tuple[int, ...] = (*LEASES, NEGATIVE_LEASE)) -> None:
    """The history has compactions that are swept completely, partly or not at all.

    Depending on the seed, its records have checksums from the start, from the middle, or never.
    """
    rng = random.Random(seed)
    transactions = RangeCommands(rng, KEYS, (b"\0", b"a0", b"c"), leases)
    driver.version(RANGES_SINCE)
    driver.command(encode(Begin()) if seed % 2 else encode_put(b"first", b"at revision 1"))
    for step in range(steps):
        if step == seed % 3 * ((steps + 1) // 2):
            driver.version(PAGED_RECORDS_SINCE)
        draw, revision = rng.random(), driver.environment.revision
        if draw < 0.5:
            driver.command(encode(transactions.txn(revision)))
        elif draw < 0.7:
            driver.command(encode_put(rng.choice(KEYS), rng.randbytes(rng.choice(VALUE_SIZES))))
        elif draw < 0.82:
            driver.command(encode(GrantLease(rng.choice(leases), rng.randrange(600, 9000) * 1000)))
        elif draw < 0.86:
            driver.command(encode(RevokeLease(rng.choice(leases))))
        elif draw < 0.92:
            driver.command(encode(Enter(b"lock", b"", rng.choice(leases), waits=True)))
        elif draw < 0.95 and seed % 5:
            driver.command(encode_compact(max(1, revision - rng.choice((0, 0, 1, 5, 20)))))
        else:
            for _ in range(rng.choice((1, 5, 1000))):
                driver.environment.maintain(0.5, TickingClock())


class Content(NamedTuple):
    revision: int
    compacted: int
    keys: dict[int, tuple[KeyValue, ...]]  # for every readable revision
    events: list[KeyValue]  # A deletion has the version 0.
    leases: dict[int, int]  # the TTL in milliseconds


def content_of(trees: Trees) -> Content:
    head = read_metadata(trees)
    first = max(head.floor, 1)
    keys = {revision: list_page(trees, revision=revision).items for revision in range(first, head.revision + 1)}
    events, position, more = [], (first - 1, (1 << 32) - 1), True
    while more:
        changes, more = history.changes(trees, *position, head.revision, 1000)
        for change in changes:
            deletion = KeyValue(change.key, b"", 0, change.revision, 0)
            events.append(deletion if change.deleted else history.item_of(trees, change))
            position = change.revision, change.sub
    leases = {lease: record.ttl_ms for lease, record in list_leases(trees, 0, MAX_LEASES)}
    return Content(head.revision, head.floor, keys, events, leases)
