"""Tests users and roles in the replicated state (safety rule 36, replicated permissions)."""

import itertools
import random
import tracemalloc
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import PERMISSION_BYTES_SINCE, SHARED_LEASES_SINCE
from oarlock.kv import KvMachine, encode_put
from oarlock.kv.apply.store import CHUNK_KEYS
from oarlock.kv.commands import Enter, GrantLease, Hold, PutKey, RevokeLease, Txn, encode, numbers_of
from oarlock.machine import Command, Status
from oarlock.machine.auth import tokens, users
from oarlock.machine.auth import user_commands as c
from oarlock.machine.auth.key_sets import covers
from oarlock.machine.auth.permission_sizes import ITEM_BYTES, MAX_PERMISSION_BYTES
from oarlock.machine.auth.roles import MAX_BOUND_BYTES, READ, READ_WRITE, WRITE, Grant, Role, resolve
from oarlock.machine.auth.tokens import AuthChange, IssueToken, RevokeToken, SwitchAuth, digest_of, encode_change
from oarlock.machine.auth.user_commands import Reason
from oarlock.machine.command import ANYBODY, MEMBER
from oarlock.machine.permissions import Permissions

APP = Grant(READ_WRITE, b"app/", b"app0")
WEB = (c.AddUser("web", b"hash"), c.AddRole("app"), c.GrantPermission("app", APP), c.GrantRole("web", "app"))


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Driver]:
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(5)
        yield driver


def logged(change: c.UserCommand | AuthChange, by: int = MEMBER) -> Command:
    return Command(encode_change(change), by=by, of_access=True)


def outcome(kv: Driver, change: c.UserCommand | AuthChange, by: int = MEMBER) -> Status | Reason:
    result = kv.command(logged(change, by))
    return Reason(result.body[0]) if result.status == Status.PRECONDITION else Status(result.status)


def commit(kv: Driver, *changes: c.UserCommand | AuthChange) -> None:
    assert {result.status for result in kv.commands(*map(logged, changes))} <= {Status.OK, Status.CREATED}


def number_of(kv: Driver, name: str) -> int:
    return kv.environment.access.tokens[name].number


def test_users_and_roles_change_nothing_before_cluster_version_5(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as kv:
        kv.version(4)
        assert {outcome(kv, change) for change in (*WEB, c.Setup(WEB[0]))} == {Status.INVALID}
        assert kv.environment.access.hash_input == b""


def test_a_plain_token_is_stored_as_in_earlier_releases(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as kv:
        kv.version(4)
        commit(kv, IssueToken("t", b"d", Permissions()))
        with kv.environment.write_offline() as (own, trees):
            assert trees.txn.get(b"token/t", db=own.state) == b"\x96\xa1t\x01\xc4\x01d\x95\x90\x90\x90\x90\xc2\x00\x90"


@pytest.mark.parametrize(
    "change",
    [
        c.RevokeRole("web", "app"),
        c.DeleteRole("app"),
        c.RevokePermission("app", APP.key, APP.end),
        c.GrantPermission("app", Grant(READ, APP.key, APP.end)),
        c.ChangePassword("web", b"other"),
    ],
)
def test_a_write_in_flight_is_rejected_after_its_user_has_changed(kv: Driver, change: c.UserChange) -> None:
    commit(kv, *WEB, SwitchAuth(on=True))
    put = Command(encode_put(b"app/a", b""), by=number_of(kv, "web"))
    results = kv.commands(put, logged(change), put)
    assert [result.status for result in results] == [Status.CREATED, Status.OK, Status.REPLACED]
    assert kv.environment.access.tokens["web"].rights.may_write(b"app/a") == isinstance(change, c.ChangePassword)


def test_a_change_without_effect_on_the_permissions_keeps_the_number(kv: Driver) -> None:
    commit(kv, *WEB)
    before = number_of(kv, "web")
    commit(kv, *WEB[2:], c.AddRole("empty"), c.GrantRole("web", "empty"), c.RegisterSession("web", b"hash", b"d"))
    assert number_of(kv, "web") == before


def test_a_restarted_member_has_the_same_state(kv: Driver, tmp_path: Path) -> None:
    changes = [c.AddRole("app"), IssueToken("m", b"d", Permissions(read=(b"own/",)))]
    changes += [*(c.AddUser(name, None) for name in "zéa"), *(c.GrantRole(name, "app") for name in "zéma")]
    changes += [c.GrantPermission("app", APP), c.GrantRole("m", "root"), c.RevokeRole("m", "root"), c.DeleteRole("app")]
    seen = {b""}
    with closing(Driver(tmp_path / "other.mdb", KvMachine())) as other:
        other.version(5)
        for change in changes:
            commit(kv, change)
            commit(other, change)
            other.reopen()
            assert other.environment.access == kv.environment.access
            seen.add(kv.environment.access.hash_input)
    assert len(seen) == len(changes) + 1, "every change must affect the state hash"
    assert kv.environment.access.tokens["m"].rights == Permissions(read=(b"own/",))


def test_only_administrators_and_setup_commands_change_users(kv: Driver) -> None:
    assert outcome(kv, c.AddRole("new"), ANYBODY) is Status.FORBIDDEN
    assert outcome(kv, c.Setup(c.EnableAuth()), ANYBODY) is Reason.NO_ROOT_USER
    commit(kv, *WEB, c.AddUser("root", None))
    assert outcome(kv, c.Setup(c.EnableAuth()), ANYBODY) is Reason.NO_ROOT_ROLE
    for change in (c.GrantRole("root", "root"), c.EnableAuth()):
        assert outcome(kv, c.Setup(change), ANYBODY) is Status.OK
    assert kv.environment.access.switched_at == kv.environment.applied.index
    promotion, web, root = c.GrantRole("web", "root"), number_of(kv, "web"), number_of(kv, "root")
    assert outcome(kv, c.Setup(promotion), ANYBODY) is Status.REPLACED
    assert outcome(kv, c.Setup(promotion), web) is Status.FORBIDDEN
    assert outcome(kv, promotion, web) is Status.FORBIDDEN
    assert outcome(kv, c.RegisterSession("web", b"hash", b"d"), root) is Status.FORBIDDEN
    assert outcome(kv, promotion, root) is Status.OK


def test_a_session_does_not_outlive_its_password(kv: Driver) -> None:
    registration = c.RegisterSession("web", b"hash", digest_of(b"web.session"))
    commit(kv, *WEB, registration)
    assert kv.environment.access.find(b"web.session", 0) is not None
    commit(kv, c.ChangePassword("web", b"other"))
    assert outcome(kv, registration) is Reason.WRONG_PASSWORD
    assert kv.environment.access.find(b"web.session", 0) is None


def test_only_a_client_ca_can_select_a_user_with_a_password(kv: Driver) -> None:
    for changes in (WEB, [c.RegisterSession("web", b"hash", b"d")]):
        commit(kv, *changes)
        assert kv.environment.access.find_certified("web", 0, from_client_ca=True) is not None
        assert kv.environment.access.find_certified("web", 0, from_client_ca=False) is None


def test_a_token_never_replaces_a_user(kv: Driver) -> None:
    commit(kv, *WEB, IssueToken("token", b"d", Permissions()))
    before, issue = kv.environment.access, IssueToken("web", b"", Permissions(), replace=True)
    assert outcome(kv, issue) is outcome(kv, SwitchAuth(True, issue)) is Status.TOKEN_EXISTS
    assert outcome(kv, c.ChangePassword("token", b"hash")) is Reason.NOT_A_USER
    assert kv.environment.access == before


def test_a_user_needs_every_key_to_end_a_lease(kv: Driver) -> None:
    commit(kv, *WEB, IssueToken("token", b"d", Permissions(write=(b"app/",))))
    own_keys = [b"app/%d" % number for number in range(CHUNK_KEYS + 1)]
    for lease, keys in ((1, [*own_keys, b"foreign"]), (2, [b"app/only"])):
        kv.commands(encode(GrantLease(lease, 60_000)), *(encode(Txn((), (PutKey(key, b"", lease),))) for key in keys))
    fence, _ = numbers_of(kv.command(encode(Enter(b"app/lock", b"", 1, False, 0, 0))).body)
    commit(kv, SwitchAuth(on=True))
    for name, operation, status in (
        ("web", RevokeLease(1), Status.FORBIDDEN),
        ("web", Hold(b"app/lock", fence, 1000), Status.FORBIDDEN),
        ("web", Hold(b"app/lock", fence, 0), Status.OK),
        ("web", RevokeLease(2), Status.OK),
        ("token", RevokeLease(1), Status.OK),
    ):
        assert kv.command(Command(encode(operation), by=number_of(kv, name))).status == status, operation


def test_a_token_needs_every_key_to_end_a_lease_from_cluster_version_6_on(kv: Driver) -> None:
    kv.version(SHARED_LEASES_SINCE)
    commit(kv, IssueToken("token", b"d", Permissions(write=(b"app/",), lock=(b"jobs/",))))
    fences = {}
    for lease, key in ((1, b"foreign"), (2, b"app/own")):
        kv.commands(encode(GrantLease(lease, 60_000)), encode(Txn((), (PutKey(key, b"", lease),))))
        fences[lease], _ = numbers_of(kv.command(encode(Enter(b"jobs/%d" % lease, b"", lease, False, 0, 0))).body)
    commit(kv, SwitchAuth(on=True))
    for operation, status in (
        (RevokeLease(1), Status.FORBIDDEN),
        (Hold(b"jobs/1", fences[1], 1000), Status.FORBIDDEN),
        (Hold(b"jobs/1", fences[1], 0), Status.OK),
        (Hold(b"jobs/2", fences[2], 1000), Status.OK),
        (RevokeLease(2), Status.OK),
    ):
        assert kv.command(Command(encode(operation), by=number_of(kv, "token"))).status == status, operation


def test_a_change_beyond_a_limit_changes_nothing(kv: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, limit in (("MAX_GRANTS", 1), ("MAX_ROLES", 3), ("MAX_TOKENS", 1)):
        monkeypatch.setattr(users, name, limit)
    commit(kv, *WEB, c.AddRole("held"), c.GrantRole("web", "held"), c.AddRole("full"), c.GrantPermission("full", APP))
    before = kv.environment.access
    for change, reason in (
        (c.AddUser("other", None), Reason.TOO_MANY_USERS),
        (c.AddRole("other"), Reason.TOO_MANY_ROLES),
        (c.AddRole("é" * 65), Reason.LONG_NAME),
        (c.GrantRole("web", "full"), Reason.TOO_MANY_GRANTS),
        (c.GrantPermission("held", APP), Reason.TOO_MANY_GRANTS),
        (c.GrantPermission("full", Grant(READ, b"k")), Reason.TOO_MANY_GRANTS),
        (c.GrantPermission("full", Grant(READ, b"k" * (MAX_BOUND_BYTES + 1))), Reason.LONG_BOUND),
    ):
        assert outcome(kv, change) is reason
    kv.reopen()
    assert kv.environment.access == before


def test_resolved_permissions_are_exactly_the_union_of_the_grants() -> None:
    rng, bounds = random.Random(1), [b"\0", b"a", b"a\0", b"a\xff", b"b", b"c", b"\xff"]
    keys = sorted({*bounds, *(bound + b"\0" for bound in bounds)})

    def keys_in(key: bytes, end: bytes) -> set[bytes]:
        return {other for other in keys if key <= other and (end == b"\0" or other < end)} | {key}

    for _ in range(300):
        drawn = (Grant(rng.randrange(4), rng.choice(bounds), rng.choice([b"", *bounds])) for _ in range(8))
        grants = tuple(grant for grant in drawn if grant.is_valid)
        names = ("a", "b", "c")[: rng.randint(1, 3)]
        roles = {name: Role(name, grants[first :: len(names)]) for first, name in enumerate(names)}
        rights = resolve(Permissions(), names, True, roles)
        for kind, may, sets in ((READ, rights.may_read, rights.readable), (WRITE, rights.may_write, rights.writable)):
            allowed = set().union(*(keys_in(g.key, g.end) for g in grants if g.kind in (kind, READ_WRITE)))
            assert set(filter(may, keys)) == allowed
            for start, end in itertools.combinations([*bounds, None], 2):
                assert covers(sets, start, end) == (keys_in(start, end or b"\0") <= allowed)


@contextmanager
def allocates_at_most(size_bytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] <= size_bytes
    finally:
        tracemalloc.stop()


def test_users_with_different_combinations_of_roles_share_each_role(kv: Driver) -> None:
    """The roles have 320 KB of keys, and each user has a third of them."""
    names = [f"role-{number}" for number in range(10)]
    for name in names:
        grants = (Grant(READ_WRITE, f"{name}/{number}".encode().ljust(1600, b"k")) for number in range(20))
        commit(kv, c.AddRole(name), *(c.GrantPermission(name, grant) for grant in grants))
    with allocates_at_most(400_000):
        for user, roles in enumerate(itertools.combinations(names, 3)):
            commit(kv, c.AddUser(str(user), None), *(c.GrantRole(str(user), role) for role in roles))
    with allocates_at_most(400_000):
        commit(kv, c.GrantPermission(names[0], APP))
    with allocates_at_most(800_000):
        kv.reopen()
    with allocates_at_most(150_000):
        assert kv.environment.pin()[1] == kv.environment.state_hash


def fill_to_the_size_limit(kv: Driver) -> None:
    """Commits `WEB` and an empty role, and gives all remaining bytes to the token "large"."""
    commit(kv, *WEB, c.AddRole("other"))
    free_bytes = MAX_PERMISSION_BYTES - kv.environment.access.size_bytes - ITEM_BYTES
    commit(kv, IssueToken("large", b"d", Permissions(read=(bytes(free_bytes),))))


GROWING = (
    c.GrantPermission("app", Grant(READ, b"k")),
    c.GrantRole("web", "other"),
    IssueToken("new", b"d", Permissions(calls=("f",))),
    IssueToken("small", b"d", Permissions(lock=(b"",)), replace=True),
)


@pytest.mark.slow
def test_permissions_cannot_grow_beyond_their_total_size(kv: Driver) -> None:
    kv.version(PERMISSION_BYTES_SINCE)
    fill_to_the_size_limit(kv)
    commit(kv, IssueToken("small", b"d", Permissions()))
    before = kv.environment.access
    assert [outcome(kv, change) for change in GROWING] == [*[Reason.TOO_MANY_BYTES] * 2, *[Status.TOO_MANY_TOKENS] * 2]
    kv.reopen()
    assert kv.environment.access == before
    commit(kv, IssueToken("large", b"d", Permissions(read=(bytes(1000),)), replace=True), *GROWING)


def random_change(rng: random.Random) -> c.UserCommand | AuthChange:
    name, role, key = rng.choice("abé"), rng.choice("xyé"), b"k" * rng.randrange(1, 4)
    own = Permissions(read=(key * 50,) * rng.randrange(2), calls=(name,) * rng.randrange(2))
    adding = (
        *(c.AddUser(name, None), c.AddRole(role), c.GrantRole(name, role)),
        c.GrantPermission(role, Grant(rng.choice((READ, WRITE)), key)),
        IssueToken(name, b"d", own, ttl_ms=rng.choice((0, 20)), replace=True),
    )
    removing = (RevokeToken(name), c.DeleteRole(role), c.RevokeRole(name, role), c.RevokePermission(role, key, b""))
    return rng.choice(adding * 4 + removing)


def test_member_that_starts_from_a_snapshot_decides_the_total_size_identically(
    kv: Driver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One member updates the total with each command. The other member computes it from the stored records."""
    monkeypatch.setattr(tokens, "MAX_PERMISSION_BYTES", 1500)
    kv.version(PERMISSION_BYTES_SINCE)
    rng, results = random.Random(0), []
    for number in range(20):
        kv.environment.flush()
        kv.environment.copy_to(copy := tmp_path / f"{number}.mdb")
        with closing(Driver(copy, KvMachine())) as other:
            assert other.environment.access == kv.environment.access
            commands = [logged(random_change(rng)) for _ in range(20)]
            results += (expected := kv.commands(*commands, wall_ms=10 * number))
            assert other.commands(*commands, wall_ms=10 * number) == expected
            assert other.environment.state_hash == kv.environment.state_hash
    rejections = {
        (Status.PRECONDITION, bytes([Reason.TOO_MANY_BYTES])),
        (Status.TOO_MANY_TOKENS, tokens.TOO_MANY_BYTES),
    }
    assert rejections <= {(result.status, result.body) for result in results}


@pytest.mark.slow
def test_permissions_that_exceeded_their_total_size_in_version_5_can_be_maintained(kv: Driver) -> None:
    fill_to_the_size_limit(kv)
    commit(kv, *GROWING)
    kv.version(PERMISSION_BYTES_SINCE)
    assert outcome(kv, c.GrantPermission("app", Grant(READ, b"new"))) is Reason.TOO_MANY_BYTES
    commit(
        kv,
        *GROWING,
        SwitchAuth(True, IssueToken("admin", b"d", Permissions(admin=True))),
        c.ChangePassword("web", b"other"),
        c.RevokePermission("app", b"k", b""),
        c.RevokeRole("web", "other"),
    )
    assert kv.environment.access.size_bytes > MAX_PERMISSION_BYTES
    commit(kv, c.DeleteRole("app"), *(RevokeToken(name) for name in ("large", "new", "small")))
    assert kv.environment.access.size_bytes == 0
