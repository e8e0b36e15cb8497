"""Tests the comparison of permissions, on which a request relies when its token changes (rule 36, permissions)."""

from __future__ import annotations

from itertools import product

from oarlock.machine.auth.roles import READ, READ_WRITE, WRITE, Grant, Role, includes, resolve
from oarlock.machine.permissions import Permissions

KEYS = (b"\0", b"a", b"a\0", b"aa", b"b", b"c", b"\xff\xff")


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
