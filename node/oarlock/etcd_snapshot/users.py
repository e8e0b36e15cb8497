"""Reads the users and roles of an etcd snapshot, and writes them for an export. Password hashes are not changed."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from oarlock.etcd_messages import authpb, snapshotpb
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.bbolt_writer import Buckets, Entry
from oarlock.etcd_snapshot.decoding import decode_message, quoted
from oarlock.etcd_snapshot.errors import UnusableUsers
from oarlock.machine.auth.permission_sizes import MAX_PERMISSION_BYTES
from oarlock.machine.auth.roles import MAX_BOUND_BYTES, MAX_GRANTS, MAX_ROLES, ROOT, Grant, Role, count_grants
from oarlock.machine.auth.tokens import MAX_NAME_BYTES, MAX_TOKENS, AuthState, Token
from oarlock.machine.auth.user_commands import MAX_BCRYPT_COST, is_supported_hash
from oarlock.machine.auth.users import new_user

MAX_BYTES: Final = 64 << 20  # the total size of all users, and separately of all roles


class Accounts(NamedTuple):
    users: tuple[Token, ...] = ()
    roles: tuple[Role, ...] = ()


def read_accounts(reader: SnapshotReader) -> Accounts:
    """Raises UnusableUsers if a user or a role exceeds a limit. Can also raise UnusableSnapshot or OSError."""
    roles = {name: _role(name, record) for name, record in _records(reader, layout.ROLES_BUCKET, "role", MAX_ROLES)}
    users = (_user(name, record, roles) for name, record in _records(reader, layout.USERS_BUCKET, "user", MAX_TOKENS))
    accounts = Accounts(tuple(users), tuple(roles.values()))
    size_bytes = sum(user.size_bytes for user in accounts.users) + sum(role.size_bytes for role in accounts.roles)
    if size_bytes > MAX_PERMISSION_BYTES:
        raise UnusableUsers(f"the permissions of all users and roles exceed the limit of {MAX_PERMISSION_BYTES} bytes")
    return accounts


def _records(reader: SnapshotReader, bucket: bytes, kind: str, limit: int) -> Iterator[tuple[str, bytes]]:
    size = 0
    for count, (key, record) in enumerate(reader.items(bucket), 1):
        size += len(record)
        if count > limit or size > MAX_BYTES:
            raise UnusableUsers(f"there are more than {limit} {kind}s, or they have more than {MAX_BYTES} bytes")
        name = key.decode(errors="replace")
        if name.encode() != key or not 0 < len(key) <= MAX_NAME_BYTES:
            raise UnusableUsers(f"the name of the {kind} {quoted(key)} is not 1 to {MAX_NAME_BYTES} bytes of UTF-8")
        yield name, record


def _role(name: str, record: bytes) -> Role:
    permissions = decode_message(authpb.Role, record).keyPermission
    if len(permissions) > MAX_GRANTS:
        raise UnusableUsers(f"the role {name!r} has more than {MAX_GRANTS} permissions")
    grants = [Grant(permission.permType, permission.key, permission.range_end) for permission in permissions]
    if any(grant.is_too_long for grant in grants):
        raise UnusableUsers(f"the role {name!r} has a permission with a key of more than {MAX_BOUND_BYTES} bytes")
    # Older releases of etcd stored invalid ranges, such as one with an empty key. They must not become permissions.
    return Role(name, tuple(grant for grant in grants if grant.is_valid))


def _user(name: str, record: bytes, roles: Mapping[str, Role]) -> Token:
    user = decode_message(snapshotpb.User, record)
    granted = {role.decode(errors="surrogateescape") for role in user.roles}
    names = tuple(sorted(role for role in granted if role == ROOT or role in roles))
    if count_grants(names, roles) > MAX_GRANTS:
        raise UnusableUsers(f"the roles of the user {name!r} have more than {MAX_GRANTS} permissions")
    password_hash = None if user.options.no_password else user.password
    if password_hash and not is_supported_hash(password_hash):
        raise UnusableUsers(f"the password of the user {name!r} has no bcrypt hash with a cost up to {MAX_BCRYPT_COST}")
    return new_user(name, password_hash, names)


def is_enabled_in_export(access: AuthState) -> bool:
    """Returns True if the restored etcd will require authentication. Without a root user, nobody could manage it."""
    root = access.tokens.get(ROOT)
    return access.on and root is not None and root.is_user and ROOT in root.roles


def auth_buckets(access: AuthState) -> Buckets:
    """Returns etcd's buckets for authentication. Tokens that are not users are omitted."""
    tokens, roles = access.tokens, access.roles
    return {
        layout.AUTH_BUCKET: [(layout.AUTH_ENABLED, b"\1")] if is_enabled_in_export(access) else [],
        layout.USERS_BUCKET: (_user_entry(tokens[name]) for name in sorted(tokens) if tokens[name].is_user),
        layout.ROLES_BUCKET: (_role_entry(roles[name]) for name in sorted(roles)),
    }


def _user_entry(user: Token) -> Entry:
    options = authpb.UserAddOptions(no_password=user.password_hash is None)
    message = authpb.User(name=user.name.encode(), password=user.password_hash, roles=user.roles, options=options)
    return message.name, message.SerializeToString()


def _role_entry(role: Role) -> Entry:
    message = authpb.Role(name=role.name.encode())
    for grant in role.grants:
        message.keyPermission.add(permType=grant.kind, key=grant.key, range_end=grant.end)
    return message.name, message.SerializeToString()
