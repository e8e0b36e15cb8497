"""Hypothesis strategies for transactions, leases and locks."""

from hypothesis import strategies as st

from oarlock.kv.commands import (
    Compare,
    Delete,
    DeleteKeys,
    Enter,
    Fenced,
    GrantLease,
    Hold,
    Leave,
    Operator,
    Put,
    PutKey,
    RevokeLease,
    Target,
    Txn,
    encode,
)

KEYS = [b"a", b"a/1", b"a/2", b"b", b"b/1", b"b/2", b"b/3"]  # some may be places in the queues of a and b
LEASES = [1, 2, 3]
keys = st.sampled_from(KEYS)
leases = st.sampled_from([0, *LEASES])
values = st.sampled_from([b"", b"x", b"y"])
numbers = st.integers(0, 12)
compares = st.builds(
    Compare,
    keys,
    st.sampled_from([int(t) for t in Target if t != Target.VALUE]),
    st.sampled_from([int(o) for o in Operator if o != Operator.IN]),
    st.integers(0, 4),
    st.booleans(),
) | st.builds(Compare, keys, st.just(int(Target.VALUE)), st.sampled_from([0, 1, 2, 3]), values, st.booleans())
writes = st.builds(PutKey, keys, values, leases) | st.builds(DeleteKeys, keys, st.booleans())
changes = st.lists(writes, max_size=4, unique_by=lambda op: op.key).map(tuple)
inner = st.builds(Txn, st.lists(compares, max_size=1).map(tuple), changes, changes)
txns = st.builds(
    Txn,
    st.lists(compares, max_size=2).map(tuple),
    st.tuples(changes, st.lists(inner, max_size=1)).map(lambda both: (*both[0], *both[1])),
    changes,
)
plain = st.one_of(
    st.builds(Put, keys, values),
    st.builds(Delete, keys),
    txns,
    st.builds(GrantLease, st.sampled_from(LEASES), st.just(5000)),
    st.builds(RevokeLease, st.sampled_from(LEASES), st.sampled_from([0, 0, 1, 2]), st.sampled_from([0, 0, 1, 2, 3])),
    st.builds(
        Enter,
        st.sampled_from([b"a", b"b"]),
        values,
        st.sampled_from(LEASES),
        st.booleans(),
        st.sampled_from([0, 7000]),
        st.just(3000),
    ),
    st.builds(Hold, st.sampled_from([b"a", b"b"]), numbers, st.just(9000), st.sampled_from([None, b"z"])),
    st.builds(Leave, st.sampled_from([b"a", b"b"]), numbers, st.integers(0, 6), st.booleans()),
)
fenced = st.builds(Fenced, st.sampled_from([b"a", b"b"]), numbers, st.builds(Put, keys, values).map(encode))
batches = st.lists(st.lists(plain | fenced, min_size=1, max_size=4), max_size=8)
