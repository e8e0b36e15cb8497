"""Defines good and bad releases of one state machine."""

import time
from dataclasses import dataclass

from oarlock import Index, Machine, Removed, Table, command


def define(number: int, fault: str = "") -> type[Machine]:
    removes = fault == "removes"

    @dataclass
    class User:
        email: str
        notes: Removed[str] if removes else str = ""

    @dataclass
    class Quota:
        limit: int

        def __post_init__(self) -> None:
            if fault == "strict" and self.limit > 10:
                raise ValueError("the limit is too high\x1b[2J")

    changed_keys = {"lower": lambda user: user.email.lower(), "duplicate": lambda user: "private"}
    index_key = changed_keys.get(fault, lambda user: user.email)

    class Users(Machine):
        version = number
        users: Table[int, User]
        quotas: Removed[Table[int, Quota]] if removes else Table[int, Quota]
        if fault != "no index":
            by_email = Index("users", index_key, unique=True)
        if number > 1:
            domains: Table[str, bool]

        def migrate(self, from_version: int) -> None:
            print("migrating", flush=True)
            if fault == "raises":
                raise KeyError("private")
            if fault == "hangs":
                time.sleep(600)
            self.domains["example.com"] = True
            if fault == "rewrites":
                for user in self.users.values():
                    user.notes = user.notes.upper()

        @command
        def add(self, email: str, size: int = 0) -> int:
            self.quotas[len(self.users)] = Quota(len(email))
            self.users[len(self.users)] = User(email, "n" * size)
            return self.context.version

    return Users


V1, V2, REMOVES = define(1), define(2), define(2, "removes")
RAISES, HANGS, REWRITES = define(2, "raises"), define(2, "hangs"), define(2, "rewrites")
STRICT, DUPLICATE, NO_INDEX = define(2, "strict"), define(2, "duplicate"), define(2, "no index")
UNVERSIONED_INDEX, UNVERSIONED_REMOVAL = define(1, "lower"), define(1, "no index")
