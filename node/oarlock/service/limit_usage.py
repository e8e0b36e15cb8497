"""Measures how much of each shared limit (`cluster/shared_limits.py`) is in use.

* Only the leader reports the replicated tables. Another member may be behind, and may not know the cluster time.
* Every member reports its own state file, because the member with the least address space limits the cluster.
* Expired entries do not count, although an idle cluster keeps them until later writes remove them.

A measurement examines every token, so it is made only for the admin API's status and for a scrape.
"""

from collections.abc import Iterator
from contextlib import suppress

from oarlock.cluster import shared_limits
from oarlock.cluster.shared_limits import LimitUsage
from oarlock.cluster.versions import TTL_KEYS_SINCE
from oarlock.kv import KvMachine
from oarlock.kv.leases import leases
from oarlock.machine import Trees, idempotency
from oarlock.machine.applied_metadata import EXPIRY, STATE, read_result_bytes
from oarlock.machine.auth import permission_sizes, roles, tokens
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.machine.records import RecordTree
from oarlock.machine.tree_handles import with_own_trees
from oarlock.raft.state import Role
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node

_EXPIRY = RecordTree(EXPIRY, plain_sizes=(0,))


def measure_limits(node: Node) -> list[LimitUsage]:
    """Omits the limits that this member cannot measure at the moment."""
    driver = node.driver
    if driver is None or driver.halted:
        return []
    measured: list[LimitUsage] = []
    with suppress(*DAMAGE_ERRORS):  # The status must stay available, because it reports the damage.
        measured.append(_state_file(driver))
    if driver.core.role is Role.LEADER:
        measured += _auth_tables(driver.environment.access, node.host.wall_ms())
        with suppress(RequestError), driver.environment.reader() as trees:
            measured += _idempotency_table(driver, with_own_trees(trees))
            measured += _machine_tables(driver, trees)
    return measured


def _state_file(driver: Driver) -> LimitUsage:
    _, file_bytes = driver.environment.write_position
    limit = file_bytes + driver.environment.free_bytes - driver.context.settings.tuning.low_space_bytes
    return shared_limits.STATE_FILE_BYTES.usage(min(file_bytes, limit), limit)


def _auth_tables(access: tokens.AuthState, wall_ms: int) -> Iterator[LimitUsage]:
    expired = [token for token in access.tokens.values() if 0 < token.expires_ms <= wall_ms]
    yield shared_limits.TOKENS.usage(len(access.tokens) - len(expired), tokens.MAX_TOKENS)
    yield shared_limits.ROLES.usage(len(access.roles), roles.MAX_ROLES)
    size_bytes = access.size_bytes - sum(token.size_bytes for token in expired)
    yield shared_limits.PERMISSION_BYTES.usage(size_bytes, permission_sizes.MAX_PERMISSION_BYTES)


def _machine_tables(driver: Driver, trees: Trees) -> Iterator[LimitUsage]:
    if isinstance(driver.context.machine, KvMachine):
        metadata = leases.read_lease_metadata(trees)
        total, ttl_keys = (metadata.leases, metadata.ttl_keys) if metadata else (0, 0)
        yield shared_limits.LEASES.usage(total - ttl_keys, leases.MAX_LEASES)
        if driver.environment.cluster_version >= TTL_KEYS_SINCE:  # Until then, these keys count as leases.
            yield shared_limits.TTL_KEYS.usage(ttl_keys, leases.MAX_TTL_KEYS)
    elif driver.context.machine.executes_since:
        from oarlock.typed import timers  # A key-value store does not load this package.
        from oarlock.typed.rows.stored import stored_length

        stored = stored_length(trees, timers.TIMERS) + driver.environment.failed_timers
        yield shared_limits.TIMERS.usage(stored, timers.MAX_TIMERS)


def _idempotency_table(driver: Driver, trees: Trees) -> Iterator[LimitUsage]:
    share = _unexpired_share(trees, driver.core.time_ms_at(driver.now()))
    records = round(share * driver.environment.idempotency_records)
    yield shared_limits.IDEMPOTENCY_RECORDS.usage(records, idempotency.max_records(driver.environment.cluster_version))
    if driver.context.machine.kept_result_bytes > idempotency.MAX_BODY_BYTES:
        result_bytes = round(share * read_result_bytes(trees.txn, trees.named[STATE]))
        yield shared_limits.IDEMPOTENCY_BYTES.usage(result_bytes, idempotency.MAX_KEPT_BYTES)


def _unexpired_share(trees: Trees, time_ms: int) -> float:
    """Estimates the share of the idempotency records that have not expired at the cluster time `time_ms`.

    Counting them would take a scan of the table, so the expiry times are assumed to be spread evenly. The result is
    exact if no record has expired, or if all have. In between, the table cannot fill up, because each write removes
    more expired records than it adds.
    """
    with _EXPIRY.cursor(trees) as cursor:

        def expiry_ms() -> int:
            key, data = cursor.item()
            _EXPIRY.read(trees, key, data)
            return int.from_bytes(key[:8], "big")

        if not cursor.first() or (oldest_ms := expiry_ms()) > time_ms:
            return 1.0
        cursor.last()
        newest_ms = expiry_ms()
    return (newest_ms - time_ms) / (newest_ms - oldest_ms) if newest_ms > time_ms else 0.0
