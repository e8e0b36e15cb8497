"""A store that has every kind of record, and the reads and commands that the damage tests run on it."""

import random
from collections.abc import Callable
from functools import partial

from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.etcd_snapshot.export_buckets import buckets_of
from oarlock.kv import encode_compact, encode_delete, encode_put, get, list_page
from oarlock.kv.commands import Compare, DeleteKeys, Enter, GrantLease, Operator, RevokeLease, Target, Txn, encode
from oarlock.kv.leases import leases
from oarlock.kv.reads import browsing, history
from oarlock.kv.reads.revision_hash import RevisionHasher
from oarlock.machine import Command, Trees
from oarlock.machine.auth.tokens import IssueToken, encode_change
from oarlock.machine.command import MEMBER
from oarlock.machine.permissions import Permissions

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
