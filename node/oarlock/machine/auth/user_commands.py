"""Defines the log commands that manage users and roles. They require cluster version 5.

Their tags continue those of `AuthChange`. No command contains a password or a session token.

Details of safety rule 36 (replicated permissions):

* Only administrators change users and roles. While authentication is disabled, `--allow-auth-setup` accepts changes
  from anyone, wrapped in `Setup`. Applying never reads that option, and `Setup` fails once authentication is enabled.
  Without the option, no client can disable authentication.
"""

import re
from enum import IntEnum
from typing import Final

import msgspec
from msgspec import Struct

from oarlock.machine.auth.roles import Grant

MAX_BCRYPT_COST: Final = 14  # One hash with this cost takes about a second, during which all other logins wait.
_BCRYPT_HASH: Final = re.compile(rb"\$2[aby]\$(\d\d)\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")


class AddUser(Struct, frozen=True, array_like=True, tag=4):
    user: str
    password_hash: bytes | None  # See `Token.password_hash`.


class DeleteUser(Struct, frozen=True, array_like=True, tag=5):
    user: str


class ChangePassword(Struct, frozen=True, array_like=True, tag=6):
    user: str
    password_hash: bytes


class GrantRole(Struct, frozen=True, array_like=True, tag=7):
    user: str
    role: str


class RevokeRole(Struct, frozen=True, array_like=True, tag=8):
    user: str
    role: str


class AddRole(Struct, frozen=True, array_like=True, tag=9):
    role: str


class DeleteRole(Struct, frozen=True, array_like=True, tag=10):
    role: str


class GrantPermission(Struct, frozen=True, array_like=True, tag=11):
    """Adds a grant to a role, and replaces any grant for the same range."""

    role: str
    grant: Grant


class RevokePermission(Struct, frozen=True, array_like=True, tag=12):
    role: str
    key: bytes
    end: bytes


class EnableAuth(Struct, frozen=True, array_like=True, tag=13):
    """Enables authentication, provided that the user `root` has the role `root`."""


class DisableAuth(Struct, frozen=True, array_like=True, tag=14):
    """Disables authentication."""


UserChange = (
    AddUser
    | DeleteUser
    | ChangePassword
    | GrantRole
    | RevokeRole
    | AddRole
    | DeleteRole
    | GrantPermission
    | RevokePermission
    | EnableAuth
    | DisableAuth
)


class Setup(Struct, frozen=True, array_like=True, tag=15):
    """A change by an anonymous client, which a member with --allow-auth-setup accepted while authentication was off."""

    change: UserChange


class RegisterSession(Struct, frozen=True, array_like=True, tag=16):
    """Stores the digest of a user's session token, unless the password has changed since a member verified it."""

    user: str
    password_hash: bytes
    digest: bytes


UserCommand = UserChange | Setup | RegisterSession


class Reason(IntEnum):
    """The reason why a command failed. It is the only byte in the body of a PRECONDITION result."""

    EMPTY_USER = 1
    EMPTY_ROLE = 2
    USER_EXISTS = 3
    ROLE_EXISTS = 4
    NO_USER = 5
    NO_ROLE = 6
    ROLE_NOT_GRANTED = 7
    PERMISSION_NOT_GRANTED = 8
    NO_ROOT_USER = 9
    NO_ROOT_ROLE = 10
    INVALID_CHANGE = 11
    WRONG_PASSWORD = 12
    NOT_A_USER = 13
    LONG_NAME = 14
    LONG_BOUND = 15
    TOO_MANY_USERS = 16
    TOO_MANY_ROLES = 17
    TOO_MANY_GRANTS = 18
    TOO_MANY_BYTES = 19


class UserError(Exception):
    def __init__(self, reason: Reason) -> None:
        super().__init__(reason.name)
        self.reason = reason


_decoder: msgspec.msgpack.Decoder[UserCommand] = msgspec.msgpack.Decoder(UserCommand)


def encode_user_command(command: UserCommand) -> bytes:
    return msgspec.msgpack.encode(command)


def decode_user_command(payload: bytes) -> UserCommand | None:
    """Returns None if the payload is not one of this module's commands."""
    try:
        return _decoder.decode(payload)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def describe_user_command(command: UserCommand) -> tuple[str, dict[str, str]]:
    """Returns an action, such as `add_user`, and the details that may be logged, which include no hash."""
    change = command.change if isinstance(command, Setup) else command
    details = {name: getattr(change, name) for name in ("user", "role") if hasattr(change, name)}
    if isinstance(change, GrantPermission | RevokePermission):
        keys = change.grant if isinstance(change, GrantPermission) else change
        details["key"], details["range_end"] = (key.decode(errors="backslashreplace") for key in (keys.key, keys.end))
    if isinstance(change, GrantPermission):
        details["permission"] = {0: "read", 1: "write", 2: "readwrite"}.get(change.grant.kind, "none")
    return re.sub(r"\B(?=[A-Z])", "_", type(change).__name__).lower(), details


def is_supported_hash(password_hash: bytes) -> bool:
    match = _BCRYPT_HASH.fullmatch(password_hash)
    return match is not None and 4 <= int(match[1]) <= MAX_BCRYPT_COST
