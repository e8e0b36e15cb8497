"""Damages etcd snapshots at random. Each one must be rejected with a cause, or result in a valid backup."""

import collections
import os
import random
import re
from pathlib import Path

import pytest
from tests.support.etcd_snapshot_files import delete, etcd_snapshot, lease, put, with_checksum

from oarlock.etcd_messages import authpb, etcdserverpb
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.errors import UnusableSnapshot
from oarlock.etcd_snapshot.import_warnings import import_warnings
from oarlock.etcd_snapshot.importer import import_snapshot
from oarlock.kv import KvMachine
from oarlock.machine.integrity.verify import inspect

SEEDS = 2000
MAX_READS_OF_A_BYTE = 12  # The checksum and each lookup of a bucket read the root page, which has the inline buckets.

SNAPSHOT = etcd_snapshot(
    [
        *(put(n, b"job/%x" % (n % 4), b"v" * (n % 5 * 60), lease=n % 4) for n in range(2, 12)),
        *(delete(12, b"job/%x" % n, sub=n) for n in range(2)),
    ],
    lease=[lease(n, 60) for n in (-1, 1, 2, 9)],
    meta=[(layout.SCHEDULED_COMPACTION, layout.revision_key(4))],
    auth=[(layout.AUTH_ENABLED, b"\1")],
    authUsers=[(b"u", authpb.User(name=b"u", roles=["r"], options={"no_password": True}).SerializeToString())],
    authRoles=[(b"r", authpb.Role(keyPermission=[{"key": b"a", "range_end": b"b"}]).SerializeToString())],
    cluster=[(layout.CLUSTER_VERSION, b"3.4.0")],
    alarm=[(etcdserverpb.AlarmMember(memberID=1, alarm="CORRUPT").SerializeToString(), b"")],
)
# Most bytes of the file are padding or values, in which damage would test nothing.
STRUCTURE = [n for n in range(len(SNAPSHOT) - 32) if SNAPSHOT[max(0, n - 3) : n + 1].strip(b"\0v")]


def convert(directory: Path, snapshot: bytes) -> None:
    (directory / "etcd").write_bytes(snapshot)
    (directory / "backup").unlink(missing_ok=True)
    with (directory / "etcd").open("rb") as file:
        reader = SnapshotReader(file)
        summary = import_snapshot(reader, directory / "backup", b"", lambda _: lambda *_: None, with_users=True)
        assert all(line.isprintable() for line in import_warnings(reader, summary))
    inspect(directory / "backup", KvMachine())


def damaged(rng: random.Random) -> bytes:
    data = bytearray(SNAPSHOT[:-32])
    for _ in range(rng.randint(1, 3)):
        start, source, size = rng.choice(STRUCTURE), rng.choice(STRUCTURE), rng.choice((1, 1, 2, 4, 8, 16))
        small_number = bytes([rng.randrange(16)])
        replacement = rng.choice((rng.randbytes(size), bytes(size), b"\xff" * size, small_number, data[source:][:size]))
        data[start : start + len(replacement)] = replacement
    return with_checksum(data)


@pytest.mark.long
def test_damage_under_a_valid_checksum_is_rejected_or_harmless(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = collections.Counter[str]()
    real_pread, read_bytes = os.pread, 0

    def counting_pread(handle: int, size: int, offset: int) -> bytes:
        nonlocal read_bytes
        read_bytes += size
        assert read_bytes <= MAX_READS_OF_A_BYTE * len(SNAPSHOT)
        return real_pread(handle, size, offset)

    monkeypatch.setattr(os, "pread", counting_pread)
    for seed in range(SEEDS):
        read_bytes = 0
        try:
            convert(tmp_path, damaged(random.Random(seed)))
            outcomes["imported"] += 1
        except UnusableSnapshot as error:
            outcomes[re.sub(r"\b[0-9a-f]+\b", "", str(error))] += 1
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert outcomes["imported"] > SEEDS // 50
    assert len(outcomes) >= 20, "the damage must reach most of the reader's checks"


def test_a_truncated_or_changed_snapshot_is_never_imported(tmp_path: Path) -> None:
    convert(tmp_path, SNAPSHOT)
    rng = random.Random(0)
    for offset in (*range(0, len(SNAPSHOT), 16), len(SNAPSHOT) - 1):
        changed = bytearray(SNAPSHOT)
        changed[offset] ^= 1 << rng.randrange(8)
        for snapshot in (SNAPSHOT[:offset], bytes(changed)):
            with pytest.raises(UnusableSnapshot):
                convert(tmp_path, snapshot)
