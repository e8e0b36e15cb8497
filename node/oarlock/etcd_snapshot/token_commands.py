"""Translates the users and roles in an etcd snapshot into `oarlock token create` commands.

Users can be imported instead, but scripts for release 0.3.0 read these commands from the JSON of `snapshot inspect`.

A command never grants more than the user had in etcd. A token's own permissions are key prefixes, so a permission for a
single key, or for a range that is not a prefix, is listed in a shell comment instead.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from oarlock.etcd_messages import authpb, snapshotpb
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.decoding import decode_message, quoted
from oarlock.kv.encoding import MAX_KEY_BYTES, prefix_end

MAX_BYTES: Final = 8 << 20
"""Limits the memory and the work for translating etcd's users.

The limit applies separately to the total size of all roles, and to the total size of all users. A user's size includes
the user's record, the records of the user's roles, and the script lines that are generated for the user.
"""

MAX_PREFIXES: Final = 32
"""A token can have this many prefixes for reading, and as many for writing."""

_FIRST_TOKEN: Final = b"admin"  # `oarlock auth enable` gives this name to its token by default.
_RENAME_FIRST_TOKEN: Final = (
    "# The user 'admin' needs the token name 'admin', so give the first token a different name:"
    " oarlock auth enable --name NAME"
)
_TOKEN_NAME: Final = re.compile(rb"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
_OPTIONS: Final = {0: ("--read",), 1: ("--write",), 2: ("--read", "--write")}
_ROOT_ROLE: Final = b"root"
_NO_END: Final = b"\0"
_TOO_MANY: Final = "# The remaining users are omitted, because the snapshot has too many users or permissions."


def token_commands(reader: SnapshotReader) -> list[str]:
    """Returns the lines of a shell script that creates tokens for etcd's users. Raises UnusableSnapshot or OSError."""
    roles, size = {}, 0
    for name, record in reader.items(layout.ROLES_BUCKET):
        roles[name], size = record, size + len(name) + len(record)
        if size > MAX_BYTES:
            return [_TOO_MANY]
    lines = [_RENAME_FIRST_TOKEN] if _FIRST_TOKEN in reader.keys(layout.USERS_BUCKET) else []
    size = 0
    for name, record in reader.items(layout.USERS_BUCKET):
        user = decode_message(snapshotpb.User, record)
        size += len(name) + len(record) + sum(len(roles.get(role, b"")) for role in user.roles)
        if size > MAX_BYTES:
            return [*lines, _TOO_MANY]
        for line in _lines_for(name, user, roles):
            size += len(line)
            if size > MAX_BYTES:
                return [*lines, _TOO_MANY]
            lines.append(line)
    return lines


def _lines_for(name: bytes, user: snapshotpb.User, roles: Mapping[bytes, bytes]) -> Iterator[str]:
    options: dict[str, None] = {}  # This is an ordered set.
    if _ROOT_ROLE in user.roles:
        options["--admin"] = None
    else:
        for role in user.roles:
            for permission in decode_message(authpb.Role, roles.get(role, b"")).keyPermission:
                granted = _OPTIONS.get(permission.permType, ())
                key, end = permission.key, permission.range_end
                if (prefix := _prefix(key, end)) is not None:
                    options |= {f"{option} {shlex.quote(prefix)}": None for option in granted}
                else:
                    keys = f"the keys from {quoted(key)} to {quoted(end)}" if end else f"the key {quoted(key)}"
                    yield f"# Choose a prefix for the user {quoted(name)}, who also had {' '.join(granted)} for {keys}."
    if not options:
        yield f"# The user {quoted(name)} has no permission for a prefix."
        return
    if user.options.no_password:  # A user without a password is identified by a client certificate.
        options["--certificate"] = None
    arguments = " ".join(options)
    if not _TOKEN_NAME.fullmatch(name):
        yield f"# {quoted(name)} is not a valid token name. Choose one: oarlock token create NAME {arguments}"
    elif max(Counter(option.partition(" ")[0] for option in options).values()) > MAX_PREFIXES:
        yield (
            f"# A token can have at most {MAX_PREFIXES} prefixes for each of --read and --write. Combine the prefixes"
            f" of this command: oarlock token create {name.decode()} {arguments}"
        )
    else:
        yield f"oarlock token create {name.decode()} {arguments}"


def _prefix(key: bytes, end: bytes) -> str | None:
    """Returns the prefix that covers exactly the etcd key range from `key` to `end`.

    Returns None if no such prefix exists, or if the prefix cannot be typed in a shell.
    """
    if end == _NO_END and key in (b"", b"\0"):
        return ""
    if end != prefix_end(key) or len(key) > MAX_KEY_BYTES:
        return None
    text = key.decode(errors="surrogateescape")
    return text if text.isprintable() else None
