"""Finds how long keys that have their own TTL will still live. Only the leader knows that (safety rule 29)."""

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


class _OwnLease(NamedTuple):
    lease: int
    ttl_ms: int


async def remaining_ttls_ms(consensus: Consensus, context: RequestContext, keys: Sequence[bytes]) -> dict[bytes, int]:
    """Returns the time left for each key that now has its own TTL, and 0 for each key that no longer exists.

    The caller must have checked the permission to read the keys.
    """
    found: dict[bytes, int] = {}
    for start in range(0, len(keys), STEP_KEYS):
        await share_loop(consensus.node.scheduler, context.usage)
        found |= await _ask_leader(consensus, keys[start : start + STEP_KEYS])
    return found


async def _ask_leader(consensus: Consensus, keys: Sequence[bytes]) -> dict[bytes, int]:
    node = consensus.node
    own = await node.cold_reads.run(_own_leases, node.environment.reader, keys)
    found = {key: 0 for key, one in own.items() if one is None}
    asked = {key: node.ask_leader(encode_lease_request(TimeLeft(one.lease))) for key, one in own.items() if one}
    results = await consensus.deadlines.wait(asyncio.gather(*asked.values(), return_exceptions=True))
    for key, result in zip(asked, results, strict=True):
        if isinstance(result, BaseException):
            raise result
        if result.status != Status.LEASE_NOT_FOUND:
            found[key] = numbers_of(check_ok(result).body)[1]
    if ended := [key for key in asked if key not in found]:
        await consensus.read_barrier()  # Each of these keys is gone, or has just been written and has its full TTL.
        own = await node.cold_reads.run(_own_leases, node.environment.reader, ended)
        found |= {key: one.ttl_ms if one else 0 for key, one in own.items()}
    return found


def _own_leases(trees: Trees, keys: Sequence[bytes]) -> dict[bytes, _OwnLease | None]:
    """Maps each key that has its own TTL to its lease, and each missing key to None. The other keys are omitted."""
    found: dict[bytes, _OwnLease | None] = {}
    with VERSIONS.cursor(trees) as cursor:
        for key in keys:
            tree_key, meta = VERSIONS.find(trees, cursor, escape(key))
            if not tree_key.startswith(escape(key)) or meta[0] & TOMBSTONE:
                found[key] = None
            elif (lease := lease_of(meta)) and not token_of(trees, lease, key):
                record = get_lease(trees, lease)
                if record is not None and record.single_key:
                    found[key] = _OwnLease(lease, record.ttl_ms)
    return found
