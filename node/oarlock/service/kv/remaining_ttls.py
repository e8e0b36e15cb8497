"""Finds how long keys that have their own TTL will still live. Only the leader knows that (safety rule 29)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from oarlock.kv.commands import numbers_of
from oarlock.kv.encoding import TOMBSTONE, escape, lease_of
from oarlock.kv.leases.leases import get_lease, token_of
from oarlock.kv.leases.lessor import TimeLeft, encode_lease_request
from oarlock.kv.versions import VERSIONS
from oarlock.machine import Status, Trees
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import check_ok
from oarlock.service.long_operations import share_loop

STEP_KEYS: Final = 128


class Lifetime(NamedTuple):
    """A key's present lease. `remaining_ms` is None unless the key has its own TTL, and 0 if the key is gone."""

    lease: int
    remaining_ms: int | None


async def lifetimes(consensus: Consensus, context: RequestContext, keys: Sequence[bytes]) -> list[Lifetime]:
    """Returns the present lifetime of each key. The caller must have checked the permission to read the keys."""
    found: list[Lifetime] = []
    for start in range(0, len(keys), STEP_KEYS):
        await share_loop(consensus.node.scheduler, context.usage)
        found += await _lifetimes(consensus, keys[start : start + STEP_KEYS])
    return found


async def _lifetimes(consensus: Consensus, keys: Sequence[bytes]) -> list[Lifetime]:
    node = consensus.node
    found = await node.cold_reads.run(_stored_lifetimes, node.environment.reader, keys)
    timed = [position for position, lifetime in enumerate(found) if lifetime.remaining_ms]
    requests = (node.ask_leader(encode_lease_request(TimeLeft(found[position].lease))) for position in timed)
    results = await consensus.deadlines.wait(asyncio.gather(*requests, return_exceptions=True))
    ended: list[int] = []
    for position, result in zip(timed, results, strict=True):
        if isinstance(result, BaseException):
            raise result
        if result.status == Status.LEASE_NOT_FOUND:
            ended.append(position)
        else:
            found[position] = found[position]._replace(remaining_ms=numbers_of(check_ok(result).body)[1])
    if ended:  # Each of these keys is gone, or has just been written again and has its full TTL.
        await consensus.read_barrier()
        again = await node.cold_reads.run(_stored_lifetimes, node.environment.reader, [keys[one] for one in ended])
        for position, lifetime in zip(ended, again, strict=True):
            found[position] = lifetime
    return found


def _stored_lifetimes(trees: Trees, keys: Sequence[bytes]) -> list[Lifetime]:
    """Returns the full TTL in place of the remaining time."""
    found = []
    with VERSIONS.cursor(trees) as cursor:
        for key in keys:
            tree_key, meta = VERSIONS.find(trees, cursor, escape(key))
            if not tree_key.startswith(escape(key)) or meta[0] & TOMBSTONE:
                found.append(Lifetime(0, 0))
                continue
            record = get_lease(trees, lease) if (lease := lease_of(meta)) else None
            is_own = record is not None and record.single_key and not token_of(trees, lease, key)
            found.append(Lifetime(lease, record.ttl_ms if record and is_own else None))
    return found
