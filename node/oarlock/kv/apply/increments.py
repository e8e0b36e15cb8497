"""Applies Increment. Which values count as integers is part of cluster version 6."""

import re
from typing import Final

from oarlock.kv.apply.branches import load_values
from oarlock.kv.apply.leases import check_lease
from oarlock.kv.apply.store import Work, WritableStore
from oarlock.kv.commands import MAX_INTEGER, MIN_INTEGER, Increment, pack_numbers
from oarlock.kv.encoding import MAX_KEY_BYTES, lease_of
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.kv.leases.leases import MAX_TTL_KEYS
from oarlock.kv.versions import value_at
from oarlock.machine import ApplyContext, Result, Status

_INTEGER: Final = re.compile(rb"\s{0,8}([+-]?[0-9]{1,32})\s{0,8}")  # `echo 5 | oarlock put` stores a newline.


def apply_increment(store: WritableStore, increment: Increment, context: ApplyContext) -> Work:
    key, number, lease = increment.key, 0, 0
    if not 0 < len(key) <= MAX_KEY_BYTES:
        return store.result(Status.INVALID)
    if current := next(store.scan_range(key, ONE_KEY)):
        yield from load_values(store, current)
        ((tree_key, meta),) = current
        match = _INTEGER.fullmatch(value_at(store.trees, tree_key, key, meta))
        if match is None or not MIN_INTEGER <= (number := int(match[1])) <= MAX_INTEGER:
            return store.result(Status.NOT_AN_INTEGER)
        lease = lease_of(meta) if meta[0] else 0
    number += increment.by
    if not MIN_INTEGER <= number <= MAX_INTEGER:
        return store.result(Status.INTEGER_OVERFLOW)
    if increment.ttl_ms and not current:
        if (rejection := _grant_lease(store, increment)) is not None:
            return rejection
        lease = increment.lease
    version = store.put(key, b"%d" % number, lease, store.advance_revision(context.time_ms))
    return store.result(Status.OK, pack_numbers((number, version, lease)))


def _grant_lease(store: WritableStore, increment: Increment) -> Result | None:
    if increment.lease <= 0:
        return store.result(Status.INVALID)
    if (rejection := check_lease(store, increment.lease, None, new=True, is_ttl_key=True)) is not None:
        return rejection
    if store.leases.ttl_keys >= MAX_TTL_KEYS:
        return store.result(Status.TOO_MANY_TTL_KEYS)
    store.leases.grant(increment.lease, increment.ttl_ms, single_key=True, is_ttl_key=True)
    return None
