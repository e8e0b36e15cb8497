"""Removes the differences between the two servers that are not faults. Each function gives its reason."""

from typing import Any, NamedTuple

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.service.watch.sender import COUNTED_BYTES


class Failure(NamedTuple):
    code: str
    message: str


_KEY_NOT_FOUND = Failure("INVALID_ARGUMENT", "etcdserver: key not found")
_LEASE_NOT_FOUND = Failure("NOT_FOUND", "etcdserver: requested lease not found")


def normalized(response: Any) -> Any:
    """Changes a response in place, and returns it."""
    if not isinstance(response, Failure):
        _hide_identity(response.header)
        if isinstance(response, pb.LeaseTimeToLiveResponse):
            _hide_elapsed_time(response)
            _sort_attached_keys(response)
        if isinstance(response, pb.LeaseLeasesResponse):
            _sort_leases(response)
        if isinstance(response, pb.WatchResponse) and response.compact_revision:
            _hide_revision_of_compacted_watch(response)
    return response


def _hide_identity(header: pb.ResponseHeader) -> None:
    """The two clusters have different IDs and hold their own elections, so only the presence of these fields counts."""
    for field in ("cluster_id", "member_id", "raft_term"):
        if getattr(header, field):
            setattr(header, field, 1)


def _hide_elapsed_time(response: pb.LeaseTimeToLiveResponse) -> None:
    """The remaining TTL depends on the moment of the call, so any plausible value counts as the granted TTL."""
    if response.grantedTTL - 600 < response.TTL <= response.grantedTTL and response.TTL > 0:
        response.TTL = response.grantedTTL


def _sort_attached_keys(response: pb.LeaseTimeToLiveResponse) -> None:
    """etcd lists the keys of a lease in the random order of a Go map."""
    response.keys.sort()


def _sort_leases(response: pb.LeaseLeasesResponse) -> None:
    """The API defines no order. etcd lists leases by their expiry time, and Oarlock in the order of grants."""
    response.leases.sort(key=lambda lease: lease.ID)


def _hide_revision_of_compacted_watch(response: pb.WatchResponse) -> None:
    """etcd leaves the revision unset here. Oarlock never sends revision 0, which clients read as the latest
    revision."""
    response.header.revision = 0


def hide_leases_of_keys_only(request: Any, response: Any) -> None:
    """etcd 3.7 serves most keys-only ranges from an index without leases. Oarlock includes them, as etcd 3.6 does."""
    if isinstance(response, pb.RangeResponse) and request.keys_only and request.sort_target != pb.RangeRequest.VALUE:
        for item in response.kvs:
            item.lease = 0
    elif isinstance(response, pb.TxnResponse):
        for step, result in zip(
            request.success if response.succeeded else request.failure, response.responses, strict=True
        ):
            hide_leases_of_keys_only(step.request_range, result.response_range)
            if step.HasField("request_txn"):
                hide_leases_of_keys_only(step.request_txn, result.response_txn)


def has_two_valid_errors(request: Any, expected: Any, actual: Any) -> bool:
    """A put with `ignore_value` can lack both its key and its lease. etcd reports the lease, and Oarlock the key."""
    errors = (expected, actual) == (_LEASE_NOT_FOUND, _KEY_NOT_FOUND) if isinstance(expected, Failure) else False
    return errors and _needs_key_and_lease(request)


def _needs_key_and_lease(request: Any) -> bool:
    if isinstance(request, pb.TxnRequest):
        steps = (*request.success, *request.failure)
        return any(_needs_key_and_lease(step.request_put) or _needs_key_and_lease(step.request_txn) for step in steps)
    return isinstance(request, pb.PutRequest) and request.ignore_value and bool(request.lease)


def split_by_revision(responses: list[pb.WatchResponse]) -> list[pb.WatchResponse]:
    """Splits the events of a watcher that started in the past into one response for each revision.

    How many revisions such a watcher receives together, and the revision in the header, depend on when the server
    catches up. A server that splits one revision over two responses still differs afterward.
    """
    result = []
    for response in responses:
        revisions = list(dict.fromkeys(event.kv.mod_revision for event in response.events))
        if not revisions:
            result.append(response)
        for revision in revisions:
            assert response.header.revision >= revision, f"an event is ahead of its header:\n{response}"
            part = pb.WatchResponse()
            part.CopyFrom(response)
            part.header.revision = revision
            del part.events[:]
            part.events.extend(event for event in response.events if event.kv.mod_revision == revision)
            result.append(part)
    return result


def split_large_backlogs(responses: list[pb.WatchResponse]) -> list[pb.WatchResponse]:
    """Splits the responses in which Oarlock may combine revisions, because a live watcher was behind a large value."""
    result = []
    for response in responses:
        events = response.events
        starts_large = bool(events) and len(events[0].kv.value) >= COUNTED_BYTES
        may_combine = starts_large and response.header.revision == events[-1].kv.mod_revision
        result += split_by_revision([response]) if may_combine else [response]
    return result
