"""Compares a stored state and its history with the reference model."""

from tests.property.kv.support import (
    KEYS,
    LEASES,
)
from tests.support.models.kv_model import Model

from oarlock.kv import KeyValue, get, list_page
from oarlock.kv.encoding import DIGEST_BYTES, DIGEST_MODULUS
from oarlock.kv.leases.leases import LEASE_RECORDS, keys_of, lease_digest, list_leases, queue_of, record_digest
from oarlock.kv.machine import scan_digest
from oarlock.kv.metadata import read_metadata
from oarlock.machine import Environment


def check(environment: Environment, model: Model, states: list[dict[bytes, KeyValue]]) -> None:
    with environment.reader() as trees:
        head = read_metadata(trees)
        assert (head.revision, scan_digest(trees)) == (len(states) - 1, head.digest)
        total = sum(record_digest(lease, data) for lease, data in LEASE_RECORDS.scan(trees))
        assert (lease_digest(trees) or bytes(16)) == (total % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
        for revision, state in enumerate(states):
            assert list(list_page(trees, revision=revision).items) == [item for _, item in sorted(state.items())]
            for key in KEYS:
                assert get(trees, key, revision) == state.get(key)
        now = states[-1]
        assert {
            n: (lease.ttl_ms, lease.single_key, lease.order) for n, lease in list_leases(trees, 0, 9)
        } == model.leases
        for lease in LEASES:
            assert keys_of(trees, lease, 99) == sorted(key for key, item in now.items() if item.lease == lease)
        for name in (b"a", b"b"):
            assert queue_of(trees, name, 99) == model.queue(name)
