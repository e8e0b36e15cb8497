"""Runs a random workload on a real member, and keeps its data directory with a ledger of the acknowledged writes."""

import random
import shutil
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.support.in_process_member import until, without_gc_tuning
from tests.support.old_entries import holding_at

from oarlock.cluster.versions import RANGES_SINCE
from oarlock.kv import KvMachine
from oarlock.kv import commands as kv
from oarlock.kv.key_ranges import NO_END
from oarlock.kv.leases.leases import LeaseRecord, list_leases, token_of
from oarlock.kv.reads.query import KeyValue, range_page
from oarlock.machine import Command, Environment
from oarlock.machine.auth.tokens import AuthState, IssueToken, RevokeToken, SwitchAuth, digest_of, encode_change
from oarlock.machine.command import MEMBER
from oarlock.machine.permissions import Permissions
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings, Tuning

TTL_MS = 3_600_000


class Content(NamedTuple):
    revision: int
    keys: dict[bytes, KeyValue]
    leases: dict[int, LeaseRecord]
    fencing_tokens: dict[bytes, int]
    access: AuthState


@dataclass
class Recording:
    """`crashed` is a copy of the running member, and `stopped` is its directory after a clean stop."""

    crashed: Path
    stopped: Path
    checkpoint_index: int = 0  # of `crashed`
    ledger: dict[int, Content] = field(default_factory=dict)  # the content after each acknowledged write, by log index
    earlier_files: list[bytes] = field(default_factory=list)  # earlier contents of the state file

    def content_at(self, index: int) -> Content:
        return self.ledger[max(known for known in self.ledger if known <= index)]

    @property
    def last_index(self) -> int:
        return max(self.ledger)


def content_of(environment: Environment) -> Content:
    with environment.reader() as trees:
        keys: dict[bytes, KeyValue] = {}
        while items := range_page(trees, b"\0", NO_END, next(reversed(keys), b"")).items:
            keys |= {item.key: item for item in items}
        tokens = {key: token_of(trees, item.lease, key) for key, item in keys.items() if item.lease}
        return Content(environment.revision, keys, dict(list_leases(trees, 0, 1000)), tokens, environment.access)


def _operation(rng: random.Random, before: Content, term: int, number: int) -> kv.Operation:
    def key() -> bytes:
        return b"key/%03d" % rng.randrange(150)

    def value() -> bytes:
        return (b"<%d>" % number).ljust(rng.choice((20, 20, 200, 200, 900, 9000 if number % 9 == 0 else 9)), b".")

    old = rng.choice([*before.keys.values()] or [KeyValue(b"none", b"", 0, 0, 0)])
    lease, record = rng.choice([*before.leases.items()] or [(1, LeaseRecord(0, 0))])
    lock, new_lease = b"lock%d" % rng.randrange(2), 0x1000_0000 + number
    version = kv.Compare(old.key, kv.Target.VERSION, kv.Operator.EQ, old.version + rng.randrange(2))
    recent = max(1, before.revision - 5)
    weighted: list[tuple[int, kv.Operation]] = [
        (8, kv.Put(key(), value())),
        (8, kv.Txn(then=tuple(kv.PutKey(name, value()) for name in sorted({key() for _ in range(6)})))),
        (4, kv.Put(old.key, value(), if_match=old.mod_revision)),
        (3, kv.Put(rng.choice((key(), old.key)), value(), if_none_match=True)),
        (4, kv.Txn((version,), (kv.PutKey(key(), value()),), (kv.DeleteKeys(key()),))),
        (3, kv.Delete(old.key)),
        (1, kv.Txn(then=(kv.DeleteKeys(key()[:-1], prefix=True),))),
        (2, kv.GrantLease(new_lease, TTL_MS)),
        (4, kv.Txn(then=(kv.PutKey(key(), value(), lease),))),
        (2, kv.Txn(then=(kv.PutKey(key(), value(), new_lease, TTL_MS),))),
        (2, kv.StoreDeadlines(term, number, tuple((one, of.order, TTL_MS) for one, of in before.leases.items())[::2])),
        (1, kv.RevokeLease(lease, term, record.order)),
        (3, kv.Enter(lock, value(), new_lease, True, TTL_MS, TTL_MS)),
        (1, kv.Hold(lock, min(filter(None, before.fencing_tokens.values()), default=0), value=value())),
        (1, kv.Compact(max(1, before.revision - 20))),
        (2, kv.RangeTxn(then=(kv.Readable(recent), kv.RangePut(key(), value())))),
        (2, kv.Revert(recent, (kv.RevertKey(key(), value(), 0),))),
    ]
    return rng.choices([one for _, one in weighted], [weight for weight, _ in weighted])[0]


def _command(rng: random.Random, before: Content, term: int, number: int, *, has_tokens: bool) -> Command:
    by = rng.choice([*before.access.numbers, MEMBER])
    if has_tokens and number % 15 == 0:
        issue = IssueToken(f"token{number}", digest_of(b"%d" % number), Permissions(admin=True))
        changes = (issue, issue, RevokeToken(f"token{number - 30}"))
        return Command(encode_change(rng.choice(changes) if number else SwitchAuth(True, issue)), by=by, of_access=True)
    key = f"request{number}" if number % 4 == 0 else ""
    payload = kv.encode(_operation(rng, before, term, number))
    return before.access.build_command(by, payload, key, bytes(16) if key else b"")


async def record(
    root: Path,
    seed: int,
    *,
    held: bool = False,
    has_tokens: bool = False,
    writes: int = 160,
    fixed: Mapping[int, kv.Operation | Command] | None = None,
) -> Recording:
    """Takes a snapshot after half of the writes, and a checkpoint 30 writes before the end.

    With `held`, the records have no checksums. `fixed` replaces the random writes that have these numbers.
    """
    rng, url, recording = random.Random(seed), "http://127.0.0.1:1", Recording(root / "crashed", root / "stopped")
    tuning = Tuning(checkpoint_seconds=1e9, busy_bytes=1 << 40, segment_bytes=48 << 10)
    settings = NodeSettings("m", recording.stopped, url, url, "token", hold_cluster_version=held, tuning=tuning)
    async with AsyncExitStack() as stack:
        stack.enter_context(holding_at(RANGES_SINCE))
        node = await Node.start(settings, KvMachine(), pytest.fail, without_gc_tuning())
        stack.push_async_callback(node.stop)
        await until(node, lambda: node.driver is not None)
        await node.bootstrap("request", "cluster", 1)
        await until(node, lambda: node.environment.cluster_version >= 4)
        state = node.environment
        recording.ledger[0] = content = content_of(state)
        for number in range(writes):
            command = _command(rng, content, state.applied.term, number, has_tokens=has_tokens)
            if fixed and number in fixed:
                command = write if isinstance(write := fixed[number], Command) else Command(kv.encode(write))
            await node.propose_command(command, grows=False)
            recording.ledger[state.applied.index] = content = content_of(state)
            if number % 10 == 9:
                state.flush()
                recording.earlier_files.append(state.path.read_bytes())
            if number == writes // 2:
                await node.take_snapshot()
            if number in (writes // 4, writes - 31):
                await node.driver.state.checkpoints.take()
                recording.checkpoint_index = state.applied.index
        state.flush()
        await node.driver.data.log_tail.writer.call(lambda wal: wal.write_watermark())
        for part in ("state", "snapshots"):
            shutil.copytree(recording.stopped / part, recording.crashed / part)
        await node.driver.data.log_tail.writer.call(
            lambda _: shutil.copytree(recording.stopped / "wal", recording.crashed / "wal")
        )
    return recording
