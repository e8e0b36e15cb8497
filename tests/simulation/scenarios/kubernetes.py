"""Runs in which clients use etcd's API as kube-apiserver does, beside the coordination clients of `/v1`.

The clients update and delete objects conditionally, list them page by page, watch from the revision of a list, and
compact the history. Some read so slowly that their revision is compacted while the member is sending it.

The oracles compare every response with the ledger:
* [etcd read]: a read returns the keys, the count and the `more` of one revision, and is linearizable.
* [etcd txn]: a transaction takes the right branch, its write has its revision, and a rejected write is not in the log.
* [etcd compaction]: only a request that names a compacted revision fails as compacted, and only before its response.
* [etcd watch]: a watch delivers every change once and in order, and its progress skips no change.
"""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any
from unittest.mock import patch

from tests.simulation.checks.damage import FOUND
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.oracles import violated
from tests.simulation.infrastructure.etcd_exchange import EtcdExchange, EtcdOutcome, EtcdRequest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scenarios.coordination import Actor, CoordinationScenario, Coordinators
from tests.support.models.kv_model import in_range

from oarlock.api.etcd import kv_output
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb

PREFIX, PREFIX_END = b"/registry/pods/", b"/registry/pods0"
KEYS = tuple(PREFIX + b"%02d" % number for number in range(12))
RESPONSE_BYTES = 100  # A larger response is read twice and sent in parts, as one of several MiB is in production.


def fields_of(item: Any) -> tuple[bytes, bytes, int, int, int]:
    return item.key, item.value, item.create_revision, item.mod_revision, item.version


def check_range(ledger: Ledger, request: pb.RangeRequest, response: pb.RangeResponse, revision: int) -> None:
    existing = [item for key, item in ledger.listed(PREFIX, revision) if in_range(key, request.key, request.range_end)]
    page = [] if request.count_only else existing[: request.limit or None]
    expected = (list(map(fields_of, page)), len(existing), 0 < request.limit < len(existing))
    actual = (list(map(fields_of, response.kvs)), response.count, response.more)
    if actual != expected:
        raise violated("etcd read", f"a read of revision {revision} returned {actual}, but the log has {expected}")


def check_txn(ledger: Ledger, request: pb.TxnRequest, response: pb.TxnResponse) -> None:
    (compare,), (operation,), revision = request.compare, request.success, response.header.revision
    wrote = response.succeeded and not operation.HasField("request_range")
    before = ledger.at(compare.key, revision - wrote)
    if response.succeeded != (compare.mod_revision == (before.mod_revision if before else 0)):
        raise violated("etcd txn", f"a comparison of {before} with {compare.mod_revision} took the wrong branch")
    if not wrote:
        read = (operation if response.succeeded else request.failure[0]).request_range
        check_range(ledger, read, response.responses[0].response_range, revision)
        return
    changes = [(key, item and item.value) for key, item in ledger.changes.get(revision, ())]
    if changes != [(compare.key, operation.request_put.value or None)]:
        raise violated("etcd txn", f"a write of {compare.key!r} got revision {revision}, which has {changes}")


def check_error(ledger: Ledger, requested_revision: int, outcome: EtcdOutcome) -> None:
    error = outcome.error
    if error is None or error.code in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
        return
    if "compacted" not in error.message or outcome.is_truncated or not 0 < requested_revision < ledger.floor:
        raise violated(
            "etcd compaction",
            f"a request for revision {requested_revision} failed with {error!r}; the compaction revision is "
            f"{ledger.floor}",
        )


def check_watch(
    ledger: Ledger, start: int, responses: Sequence[pb.WatchResponse], *, may_be_damaged: bool = False
) -> int | None:
    """Returns the revision at which the watch resumes, or None if the client has to list again."""
    for response in responses:
        if response.compact_revision:
            if not may_be_damaged and not start < response.compact_revision <= ledger.floor:
                raise violated(
                    "etcd watch",
                    f"revision {start} is reported as compacted at {response.compact_revision}; the compaction "
                    f"revision is {ledger.floor}",
                )
            return None
        if response.created or response.canceled:
            continue
        last = response.events[-1].kv.mod_revision if response.events else response.header.revision
        expected = [
            (revision, key, item.value if item else b"")
            for revision in range(start, last + 1)
            for key, item in ledger.changes.get(revision, ())
            if key.startswith(PREFIX)
        ]
        actual = [(event.kv.mod_revision, event.kv.key, event.kv.value) for event in response.events]
        if actual != expected or last < start - 1:
            raise violated("etcd watch", f"revisions {start} to {last} came as {actual}, but the log has {expected}")
        for event in response.events:
            previous = ledger.at(event.kv.key, event.kv.mod_revision - 1)
            if event.kv.mod_revision > ledger.floor and event.prev_kv.value != (previous.value if previous else b""):
                raise violated(
                    "etcd watch", f"an event has the previous value {event.prev_kv.value!r}, but the log has {previous}"
                )
        start = last + 1
    return start


class ApiServerActor(Actor):
    clients: ApiServers

    def call(self, request: pb.RangeRequest | pb.TxnRequest, stall_seconds: float = 0.0) -> Any:
        """Sends a request, and returns its checked response, or None if the call failed."""
        clients, ledger = self.clients, self.clients.ledger
        known_revision, is_range = clients.highest_revision, isinstance(request, pb.RangeRequest)
        outcome = yield EtcdRequest(request, stall_seconds)
        check_error(ledger, request.revision if is_range else 0, outcome)
        if outcome.error is not None:
            self.world.reach(
                "etcd: a response was cut off" if outcome.is_truncated else f"etcd: {outcome.error.code.name}"
            )
            if not is_range and dict(outcome.error.trailers)[b"oarlock-outcome"] == b"not_applied":
                clients.rejected_values.add(request.success[0].request_put.value)
        if not outcome.responses:
            return None
        (response,) = outcome.responses
        revision = response.header.revision
        if not known_revision <= revision <= ledger.revision:
            raise violated("etcd read", f"a response has revision {revision}, although {known_revision} was known")
        clients.highest_revision = max(clients.highest_revision, revision)
        if is_range:
            check_range(ledger, request, response, request.revision or revision)
        else:
            check_txn(ledger, request, response)
        if stall_seconds and revision < ledger.floor:
            self.world.reach("etcd: a read outlasted a compaction")
        return response


class Updater(ApiServerActor):
    def steps(self) -> Any:
        """Updates or deletes an object. After a conflict, retries with the version that the transaction returned."""
        rng = self.world.rng
        key, mod_revision = rng.choice(KEYS), 0
        for _ in range(4):
            value = b"pod-%d" % next(self.clients.numbers)
            operations = [{"request_put": {"key": key, "value": value}}] * 5
            operations.append({"request_range": {"key": PREFIX, "range_end": PREFIX_END}})
            if mod_revision:
                operations.append({"request_delete_range": {"key": key}})
            compare = {"key": key, "target": "MOD", "mod_revision": mod_revision}
            request = pb.TxnRequest(
                compare=[compare], success=[rng.choice(operations)], failure=[{"request_range": {"key": key}}]
            )
            response = yield from self.call(request)
            if response is None:
                return
            self.world.reach("etcd: a transaction succeeded" if response.succeeded else "etcd: a conflict")
            if response.succeeded:
                return
            mod_revision = sum(item.mod_revision for item in response.responses[0].response_range.kvs)


class Reflector(ApiServerActor):
    def steps(self) -> Any:
        """Lists the objects, and then watches them. Each page and each watch can go to another member."""
        rng = self.world.rng
        request = pb.RangeRequest(key=PREFIX, range_end=PREFIX_END, limit=rng.choice((0, 0, 2, 5)))
        while True:
            response = yield from self.call(request, 0.0 if request.limit else rng.uniform(0.5, 3.0))
            if response is None:
                return
            request.revision = request.revision or response.header.revision
            if not response.more:
                break
            self.world.reach("etcd: a list was continued")
            request.key = response.kvs[-1].key + b"\0"
            yield rng.choice((0.01, 0.5))
        start: int | None = request.revision + 1
        for _ in range(2):
            create = {"key": PREFIX, "range_end": PREFIX_END, "start_revision": start, "prev_kv": True}
            outcome = yield EtcdRequest(pb.WatchRequest(create_request=create), rng.choice((0.0, 1.0)), 1.0)
            if any(response.events for response in outcome.responses):
                self.world.reach("etcd: a watch had events")
            start = check_watch(
                self.clients.ledger, start, outcome.responses, may_be_damaged=FOUND in self.world.reached
            )
            if start is None:
                self.world.reach("etcd: a watch was compacted")
                return


class Compactor(ApiServerActor):
    def steps(self) -> Any:
        """Counts the objects, and compacts up to the revision of that count after an interval."""
        response = yield from self.call(pb.RangeRequest(key=PREFIX, range_end=PREFIX_END, count_only=True))
        yield self.world.rng.uniform(0.0, 1.0)
        if response is not None:
            yield EtcdRequest(pb.CompactionRequest(revision=response.header.revision, physical=True), timeout_seconds=1)


class ApiServers(Coordinators):
    def __init__(self, scenario: KubernetesScenario, count: int) -> None:
        super().__init__(scenario, count)
        self.highest_revision = 0  # of all responses that these clients have received
        self.rejected_values: set[bytes] = set()
        for number, kind in enumerate((*[Updater] * 4, *[Reflector] * 3, Compactor), start=100):
            self.loop.after(self.world.rng.uniform(0, 0.3), kind(self, number).begin)

    def ask(self, request: Any, on_response: Any, home: Process | None) -> None:
        if isinstance(request, EtcdRequest):
            EtcdExchange(self.world.rng.choice(self.processes), self.loop, request, on_response)
        else:
            super().ask(request, on_response, home)

    def check_at_end(self) -> None:
        super().check_at_end()
        written = {item.value for key in KEYS for _, item in self.ledger.history.get(key, ()) if item}
        if applied := written & self.rejected_values:
            raise violated("etcd txn", f"{sorted(applied)} were reported as not applied, but are in the log")


class KubernetesScenario(CoordinationScenario):
    clients: ApiServers

    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        super().__init__(seed, root, without)
        self._small_responses = patch.multiple(
            kv_output, KEPT_BYTES=RESPONSE_BYTES, KEPT_PAGE_BYTES=RESPONSE_BYTES, PART_BYTES=RESPONSE_BYTES
        )
        self._small_responses.start()

    def _clients(self, count: int, keys: int) -> Any:
        return ApiServers(self, count)

    def close(self) -> None:
        self._small_responses.stop()
        super().close()
