"""Applies the commands that manage users and roles. A user is a token that was created through etcd's API.

Invariants (safety rule 36, replicated permissions):
* A command that changes a token's permissions or password also gives that token a new number.
* A command is checked completely before it changes a user or a role. The checks have the same order as in etcd.

Details of safety rule 36 (replicated permissions):

* Changing a role, a user's roles or a password renumbers the affected tokens, in the order of their names. Roles are
  part of the state hash.
* A role can grant a single key, so an operation on a prefix or a lock must check that whole range.
* Revoking a lease or setting its TTL requires permission to write all its keys, which applying checks. Seeing its keys
  requires permission to read all of them.
* Issuing a token never replaces a user, and the operator never revokes a user.
* A restore keeps or drops users and roles together. An import never grants more than etcd did.
"""

from collections.abc import Generator, Iterable, Iterator, Mapping
from typing import assert_never

from msgspec import DecodeError
from msgspec.structs import replace

from oarlock.machine.auth import user_commands as commands
from oarlock.machine.auth.roles import MAX_GRANTS, MAX_ROLES, ROOT, Grant, Role, are_equivalent, count_grants
from oarlock.machine.auth.tokens import (
    MAX_FORMER,
    MAX_NAME_BYTES,
    MAX_TOKENS,
    NO_SECRET,
    AuthSession,
    AuthState,
    IssueToken,
    SwitchAuth,
    Token,
    decode_change,
    with_resolved_roles,
)
from oarlock.machine.auth.user_commands import Reason, UserCommand, UserError
from oarlock.machine.command import MEMBER, Result, Status
from oarlock.machine.interface import ApplyContext
from oarlock.machine.permissions import Permissions


def apply_user_command(
    session: AuthSession, command: UserCommand, by: int, context: ApplyContext
) -> Generator[None, None, Result]:
    """Returns OK, FORBIDDEN or PRECONDITION. If authentication is enabled, `by` must be MEMBER or a valid token."""
    if not _is_permitted(session.state, command, by):
        return Result(Status.FORBIDDEN, 0)
    try:
        yield from _apply(session, command, context)
    except UserError as error:
        return Result(Status.PRECONDITION, 0, bytes([error.reason]))
    return Result(Status.OK, 0)


def deletes_expired_tokens(payload: bytes) -> bool:
    """Returns True if applying this `UserCommand` or `AuthChange` can call `AuthSession.delete_expired`."""
    if (command := commands.decode_user_command(payload)) is not None:
        return isinstance(command.change if isinstance(command, commands.Setup) else command, commands.AddUser)
    try:
        change = decode_change(payload)
    except DecodeError, UnicodeDecodeError, RecursionError:
        return False
    return isinstance(change.issue if isinstance(change, SwitchAuth) else change, IssueToken)


def new_user(name: str, password_hash: bytes | None, roles: tuple[str, ...] = ()) -> Token:
    """Returns a user for `store_users`, which assigns the number and the permissions."""
    return Token(name, 0, NO_SECRET, Permissions(), 0, roles=roles, is_user=True, password_hash=password_hash)


def store_users(session: AuthSession, tokens: Iterable[Token]) -> Iterator[None]:
    """Stores new or changed tokens in steps, with the permissions that their roles now have."""
    state = session.state
    return session.store_tokens(_numbered(state, with_resolved_roles(tokens, state.roles)))


def find_user(state: AuthState, name: str) -> Token:
    _require(name in state.tokens, Reason.NO_USER)
    return state.tokens[name]


def find_role(state: AuthState, name: str) -> Role:
    _require(name in state.roles, Reason.NO_ROLE)
    return state.roles[name]


def _is_permitted(state: AuthState, command: UserCommand, by: int) -> bool:
    if isinstance(command, commands.Setup):
        return not state.on
    if isinstance(command, commands.RegisterSession):
        return by == MEMBER
    return by == MEMBER or (state.on and state.numbers[by].rights.admin)


def _apply(session: AuthSession, command: UserCommand, context: ApplyContext) -> Iterator[None]:
    state = session.state
    match command:
        case commands.Setup():
            yield from _apply(session, command.change, context)
        case commands.AddUser():
            _check_name(command.user, Reason.EMPTY_USER)
            yield from session.delete_expired(context.wall_ms)
            _require(command.user not in session.state.tokens, Reason.USER_EXISTS)
            _require(len(session.state.tokens) < MAX_TOKENS, Reason.TOO_MANY_USERS)
            yield from store_users(session, [new_user(command.user, command.password_hash)])
        case commands.DeleteUser():
            _require(not (state.on and command.user == ROOT), Reason.INVALID_CHANGE)
            session.revoke(find_user(state, command.user).name)
        case commands.ChangePassword() | commands.RegisterSession():
            yield from store_users(session, [_with_credential(state, command)])
        case commands.GrantRole() | commands.RevokeRole():
            user = _with_roles(state, command)
            _check_growth(state, user.size_bytes - state.tokens[user.name].size_bytes, context)
            yield from store_users(session, [user])
        case commands.AddRole():
            _check_name(command.role, Reason.EMPTY_ROLE)
            _require(command.role not in state.roles, Reason.ROLE_EXISTS)
            _require(len(state.roles) < MAX_ROLES, Reason.TOO_MANY_ROLES)
            session.store_role(command.role, Role(command.role))
        case commands.DeleteRole():
            _require(not (state.on and command.role == ROOT), Reason.INVALID_CHANGE)
            holders = yield from _holders(state, find_role(state, command.role).name)
            session.store_role(command.role, None)
            yield from store_users(session, (_without_role(token, command.role) for token in holders))
        case commands.GrantPermission() | commands.RevokePermission():
            role = Role(command.role, _changed_grants(state, command))
            _check_growth(state, role.size_bytes - state.roles[role.name].size_bytes, context)
            yield from _replace_role(session, role)
        case commands.EnableAuth():
            if not state.on:
                _require(ROOT in state.tokens, Reason.NO_ROOT_USER)
                _require(ROOT in state.tokens[ROOT].roles, Reason.NO_ROOT_ROLE)
            session.switch(context.index, on=True)
        case commands.DisableAuth():
            session.switch(context.index, on=False)
        case _:
            assert_never(command)


def _with_credential(state: AuthState, command: commands.ChangePassword | commands.RegisterSession) -> Token:
    if isinstance(command, commands.RegisterSession):
        user = state.tokens.get(command.user)
        if user is None or user.password_hash != command.password_hash:
            raise UserError(Reason.WRONG_PASSWORD)
        return replace(user, digest=command.digest)
    user = find_user(state, command.user)
    _require(user.is_user, Reason.NOT_A_USER)
    if user.password_hash is None:  # As in etcd, a user who was created without a password never gets one.
        return user
    return replace(user, password_hash=command.password_hash, digest=NO_SECRET)


def _with_roles(state: AuthState, command: commands.GrantRole | commands.RevokeRole) -> Token:
    if isinstance(command, commands.RevokeRole):
        _require(not (state.on and command.user == command.role == ROOT), Reason.INVALID_CHANGE)
        user = find_user(state, command.user)
        _require(command.role in user.roles, Reason.ROLE_NOT_GRANTED)
        return _without_role(user, command.role)
    user = find_user(state, command.user)
    _require(command.role == ROOT or command.role in state.roles, Reason.NO_ROLE)
    names = tuple(sorted({*user.roles, command.role}))
    _check_grants(names, state.roles)
    return replace(user, roles=names)


def _without_role(token: Token, role: str) -> Token:
    return replace(token, roles=tuple(name for name in token.roles if name != role))


def _changed_grants(
    state: AuthState, command: commands.GrantPermission | commands.RevokePermission
) -> tuple[Grant, ...]:
    if isinstance(command, commands.RevokePermission):
        grants = find_role(state, command.role).grants
        kept = tuple(grant for grant in grants if (grant.key, grant.end) != (command.key, command.end))
        _require(len(kept) < len(grants), Reason.PERMISSION_NOT_GRANTED)
        return kept
    added = command.grant
    _require(added.is_valid, Reason.INVALID_CHANGE)
    _require(not added.is_too_long, Reason.LONG_BOUND)
    others = [
        grant for grant in find_role(state, command.role).grants if (grant.key, grant.end) != (added.key, added.end)
    ]
    return tuple(sorted([*others, added], key=lambda grant: grant.key))


def _replace_role(session: AuthSession, role: Role) -> Iterator[None]:
    roles = {**session.state.roles, role.name: role}
    _check_grants([role.name], roles)
    holders = yield from _holders(session.state, role.name)
    for token in holders:
        _check_grants(token.roles, roles)
        yield
    session.store_role(role.name, role)
    yield from store_users(session, holders)


def _holders(state: AuthState, role: str) -> Generator[None, None, list[Token]]:
    """Returns the tokens with a role. They are sorted, because the order of `state.tokens` differs after a restart."""
    holders = []
    for name in sorted(state.tokens):
        if role in state.tokens[name].roles:
            holders.append(state.tokens[name])
        yield
    return holders


def _numbered(state: AuthState, tokens: Iterable[Token]) -> Iterator[Token]:
    number = state.last
    for token in tokens:
        before = state.tokens.get(token.name)
        if before and are_equivalent(before.rights, token.rights) and before.password_hash == token.password_hash:
            yield token
        else:
            number += 1
            former = () if before is None else (*before.former, before.number)[-MAX_FORMER:]
            yield replace(token, number=number, former=former)


def _check_name(name: str, if_empty: Reason) -> None:
    _require(bool(name), if_empty)
    _require(len(name.encode()) <= MAX_NAME_BYTES, Reason.LONG_NAME)


def _check_grants(names: Iterable[str], roles: Mapping[str, Role]) -> None:
    _require(count_grants(names, roles) <= MAX_GRANTS, Reason.TOO_MANY_GRANTS)


def _check_growth(state: AuthState, growth_bytes: int, context: ApplyContext) -> None:
    _require(state.may_grow(growth_bytes, context.cluster_version), Reason.TOO_MANY_BYTES)


def _require(condition: bool, reason: Reason) -> None:
    if not condition:
        raise UserError(reason)
