"""A shell, member processes and awkward data for the tests of the `oarlock` command."""

import base64
import json
import os
import pathlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx
from tests.support import fork_server
from tests.support.process_cluster import MemberProcess
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 60.0
TOKEN = "a-secret-of-all-members"
AUTHORIZATION = {"authorization": f"Bearer {TOKEN}"}


class Shell:
    """Runs commands with what a person would have exported."""

    def __init__(self, root: pathlib.Path, members: list[MemberProcess]) -> None:
        self.environment = {
            "PATH": "/usr/bin:/bin",
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
            "OARLOCK_TOKEN_FILE": str(root / "token"),
            "OARLOCK_PEERS": ",".join(m.peer_url for m in members),
            "OARLOCK_ENDPOINTS": ",".join(m.client_url for m in members),
        }

    def fails(self, *arguments: str) -> tuple[int, str]:
        done = fork_server.run(*arguments, env=self.environment)
        return done.returncode, done.stderr

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        done = fork_server.run(*arguments, env=self.environment, stdin=stdin)
        assert done.returncode == 0, f"oarlock {' '.join(arguments)}: {done.stderr}"
        return done.stdout.strip()

    def voters(self) -> list[str]:
        return sorted(m["id"] for m in json.loads(self("member", "list", "--json"))["voters"])


@contextmanager
def running(root: pathlib.Path, count: int, *options: str) -> Iterator[list[MemberProcess]]:
    (root / "token").write_text(f"{TOKEN}\n")
    members = [MemberProcess(f"m{i + 1}", root, root / "token", list(options)) for i in range(count)]
    try:
        for member in members:
            member.start()
        for member in members:
            wait_for_startup(member)
        yield members
    finally:
        for member in members:
            member.kill()


def wait_for_startup(member: MemberProcess) -> None:
    """Waits until the member has read its data directory. The startup probe succeeds before that."""
    wait_until(
        lambda: not httpx.get(f"{member.ops_url}/healthz/ready", trust_env=False).text.startswith("Replaying"),
        lambda: f"{member.name} has not started: {member.log.read_text()[-2000:]}",
        seconds=PATIENCE_SECONDS,
        ignore=(httpx.HTTPError,),
    )


TEXTS = [
    *("tenants/[acme]/", "routes[/api]", "app:lock:jobs", "a#b?c=d&e+f", "100%", "%2F", "../up", "a//b", "a b", "."),
    *("cr\r", "two\nlines", "two\\nlines", "tab\t", "\x1b[2J", "\x9b2J", "a\u2028b", "\ufeffbom", "grün 鍵"),
    *("base64:/w==", "9007199254740993", "1e400", "long " * 250),
]
AWKWARD = [*(text.encode() for text in TEXTS), b"caf\xe9", b"caf\\xe9", b"\xff\xfe"]


def bytes_in(item: dict[str, Any], name: str) -> bytes:
    return item[name].encode() if name in item else base64.b64decode(item[f"{name}_b64"])


def pairs_of_json(output: bytes) -> list[tuple[bytes, bytes]]:
    items = map(json.loads, output.decode().splitlines())
    return [(bytes_in(item, "key"), bytes_in(item, "value")) for item in items]
