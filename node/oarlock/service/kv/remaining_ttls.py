"""Finds how long keys that have their own TTL will still live. Only the leader knows that (safety rule 29)."""

import asyncio
from collections.abc import Sequence
from math import inf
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


class _OwnLease(NamedTuple):
    lease: int
    ttl_ms: float


_MISSING: Final = _OwnLease(0, 0)
_PERMANENT: Final = _OwnLease(0, inf)


async def remaining_ttls_ms(consensus: Consensus, context: RequestContext, keys: Sequence[bytes]) -> dict[bytes, float]:
    """Returns the time left for each key with its own TTL, 0 if it is missing, or infinity if it is permanent.

    The keys of locks and of other leases are omitted. The caller must have checked the permission to read the keys.
    """
    found: dict[bytes, float] = {}
    for start in range(0, len(keys), STEP_KEYS):
        await share_loop(consensus.node.scheduler, context.usage)
        found |= await _ask_leader(consensus, keys[start : start + STEP_KEYS])
    return found


async def _ask_leader(consensus: Consensus, keys: Sequence[bytes]) -> dict[bytes, float]:
    node = consensus.node
    own = await node.cold_reads.run(_own_leases, node.environment.reader, keys)
    found = {key: one.ttl_ms for key, one in own.items() if not one.lease}
    asked = {key: node.ask_leader(encode_lease_request(TimeLeft(one.lease))) for key, one in own.items() if one.lease}
    results = await consensus.deadlines.wait(asyncio.gather(*asked.values(), return_exceptions=True))
    for key, result in zip(asked, results, strict=True):
        if isinstance(result, BaseException):
            raise result
        if result.status != Status.LEASE_NOT_FOUND:
            found[key] = numbers_of(check_ok(result).body)[1]
    if ended := [key for key in asked if key not in found]:
        await consensus.read_barrier()  # Each of these keys is gone, or has just been written and has its full TTL.
        own = await node.cold_reads.run(_own_leases, node.environment.reader, ended)
        found |= {key: one.ttl_ms for key, one in own.items()}
    return found


def _own_leases(trees: Trees, keys: Sequence[bytes]) -> dict[bytes, _OwnLease]:
    """Omits the keys of locks and of other leases."""
    found: dict[bytes, _OwnLease] = {}
    with VERSIONS.cursor(trees) as cursor:
        for key in keys:
            tree_key, meta = VERSIONS.find(trees, cursor, escape(key))
            if not tree_key.startswith(escape(key)) or meta[0] & TOMBSTONE:
                found[key] = _MISSING
            elif not (lease := lease_of(meta)):
                found[key] = _PERMANENT
            elif not token_of(trees, lease, key):
                record = get_lease(trees, lease)
                if record is not None and record.single_key:
                    found[key] = _OwnLease(lease, record.ttl_ms)
    return found
