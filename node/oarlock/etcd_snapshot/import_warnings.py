"""Checks an imported snapshot for signs of problems in the etcd cluster that it came from."""

from collections.abc import Iterator

from oarlock.cluster.request_limits import (
    CEILING_REQUEST_BYTES,
    CEILING_TXN_OPERATIONS,
    DEFAULT_REQUEST_BYTES,
    DEFAULT_TXN_OPERATIONS,
)
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.decoding import decode_message
from oarlock.etcd_snapshot.importer import ImportSummary, stored_compact_revision


def import_warnings(reader: SnapshotReader, summary: ImportSummary) -> Iterator[str]:
    """Yields a warning for each problem. Raises UnusableSnapshot or OSError."""
    if any(decode_message(pb.AlarmMember, alarm).alarm == pb.CORRUPT for alarm in reader.keys(layout.ALARM_BUCKET)):
        yield (
            "etcd had a CORRUPT alarm, so its members had different data, and this snapshot may have wrong keys despite"
            " its valid checksum; compare the members with `etcdctl endpoint hashkv --cluster`, and use a snapshot of a"
            " member that agrees with the majority"
        )
    for size, unit, option, default, ceiling in (
        (summary.max_revision_puts, "keys", "--max-txn-ops", DEFAULT_TXN_OPERATIONS, CEILING_TXN_OPERATIONS),
        (summary.max_revision_bytes, "bytes", "--max-request-bytes", DEFAULT_REQUEST_BYTES, CEILING_REQUEST_BYTES),
    ):
        if size > default:
            remedy = f"make sure that the members run with etcd's value of {option}, up to {ceiling}"
            if size > ceiling:
                remedy = f"{option} can be at most {ceiling}, so the client must split such requests"
            yield f"a client of etcd wrote {size} {unit} in one request, but the default limit is {default}; {remedy}"
    if (stored := stored_compact_revision(reader)) != summary.compact_revision:
        yield (
            f"etcd's compaction discarded the deletions of revision {stored}, and a watch that starts there would"
            f" silently miss them. To prevent that, revision {summary.compact_revision} becomes the compaction"
            f" revision. If {stored} was also etcd's latest revision, the imported store starts at revision"
            f" {summary.compact_revision}"
        )
