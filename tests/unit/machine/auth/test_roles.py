"""Tests the comparison of permissions, on which a request relies when its token changes (rule 36, permissions)."""

import random
from collections import Counter
from itertools import product

from oarlock.machine.auth.roles import (
    READ,
    READ_WRITE,
    WRITE,
    Grant,
    Role,
    are_equivalent,
    includes,
    listed_prefixes,
    resolve,
)
from oarlock.machine.permissions import Permissions

KEYS = (b"\0", b"a", b"a\0", b"aa", b"b", b"c", b"\xff\xff")
BOUNDS = (b"a", b"a\0", b"a\0\0", b"b", b"c")
PROBES = (*BOUNDS, b"aa", b"b\0", b"c\0")  # Each part into which the bounds divide the keys has a probe.
PREFIXES = {b"a": (b"a", b"b"), b"b": (b"b", b"c")}


def of_role(*grants: Grant) -> Permissions:
    return resolve(Permissions(), ("role",), True, {"role": Role("role", grants)})


def allowed(permissions: Permissions) -> set[tuple[str, object]]:
    checks = [(verb, key) for verb in ("read", "write") for key in KEYS] + [("call", "f"), ("call", "g")]
    checks += [("lock", key) for key in KEYS]
    return {(verb, name) for verb, name in checks if getattr(permissions, f"may_{verb}")(name)}


def test_permissions_include_others_exactly_if_they_allow_as_much() -> None:
    tokens = [Permissions(), Permissions(admin=True), Permissions(calls=("f",)), Permissions(calls=("*",))]
    tokens += [Permissions(**{kind: (prefix,)}) for kind in ("read", "write", "lock") for prefix in (b"", b"a", b"aa")]
    users = [of_role(), of_role(Grant(READ, b"a", b"b"), Grant(READ, b"b", b"c"))]
    users += [of_role(Grant(kind, b"a", end)) for kind in (READ, WRITE, READ_WRITE) for end in (b"", b"b", b"\0")]
    for new, old in (*product(tokens, tokens), *product(users, users)):
        assert includes(new, old) == (allowed(new) >= allowed(old)), (new, old)
    for new, old in product(users, tokens):
        assert not includes(new, old) or allowed(new) >= allowed(old), (new, old)


def observed(roles: dict[str, Role], own: Permissions) -> tuple[Permissions, list[set[bytes]], list[set[bytes]]]:
    """Returns a token's permissions, the keys that they allow and the prefixes that they list, found by enumeration."""
    grants = [grant for role in roles.values() for grant in role.grants]
    keys, prefixes = [], []
    for kind, own_prefixes in ((READ, own.read), (WRITE, own.write)):
        ranges = {(grant.key, grant.end) for grant in grants if grant.kind in (kind, READ_WRITE)}
        prefixes.append({*own_prefixes, *(prefix for prefix, bounds in PREFIXES.items() if bounds in ranges)})
        keys.append(
            {key for key in PROBES if key.startswith(own_prefixes)}
            | {
                key
                for key in PROBES
                for low, end in ranges
                if key == low or (low < key and (end == b"\0" or key < end))
            }
        )
    return resolve(own, tuple(roles), False, roles), keys, prefixes


def test_permissions_are_compared_by_their_keys_and_prefixes_and_not_by_their_roles() -> None:
    """Equivalent permissions keep their token's number, so a different result would change how old entries replay."""
    rng, outcomes = random.Random(1), Counter[tuple[bool, bool]]()
    grants = [Grant(*fields) for fields in product(range(4), BOUNDS, (b"", b"\0", *BOUNDS)) if Grant(*fields).is_valid]
    for _ in range(1500):
        own = Permissions(read=tuple(rng.sample([b"a", b"b"], rng.randrange(2))))
        roles = {name: Role(name, tuple(rng.sample(grants, rng.randrange(5)))) for name in "xy"}
        kept = [grant for grant in roles["x"].grants if rng.random() < 0.8]
        role = Role(rng.choice("xz"), (*kept, *rng.sample(grants, rng.randrange(2))))
        changed = {role.name: role, "y": roles["y"]}
        (old, old_keys, old_prefixes), (new, new_keys, new_prefixes) = observed(roles, own), observed(changed, own)
        assert [set(prefixes) for prefixes in listed_prefixes(new)] == new_prefixes
        assert includes(new, old) == all(map(set.issuperset, new_keys, old_keys, strict=False)), (roles, changed)
        assert are_equivalent(old, new) == ((old_keys, old_prefixes) == (new_keys, new_prefixes)), (roles, changed)
        outcomes[old_keys == new_keys, old_prefixes == new_prefixes] += 1
    assert len(outcomes) == 4
