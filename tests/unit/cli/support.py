"""Mock members and output parsers for the unit tests of the `oarlock` command."""

import base64
import json
import re
from collections.abc import Callable
from typing import Any

import httpx
from tests.support.etcd_snapshot_files import Entry
from typer.testing import CliRunner, Result

from oarlock.cli.app import build_app
from oarlock.cli.command_client import CommandClient
from oarlock.etcd_messages import authpb
from oarlock.wire.admin_models import ConfigurationModel, MemberModel


def run(*arguments: str, stdin: bytes = b"") -> Result:
    result = CliRunner().invoke(build_app(), [*arguments, "--json"], input=stdin)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


AUTH_ON = [(b"authEnabled", b"\1")]


def user(name: bytes, *roles: str, **fields: Any) -> Entry:
    return name, authpb.User(name=name, roles=roles, **fields).SerializeToString()


URLS = ["http://a", "http://b"]
Handler = Callable[[httpx.Request], httpx.Response]


def mocked(urls: list[str], handler: Handler) -> CommandClient:
    client = CommandClient(*urls)
    client._pools.create = lambda: httpx.MockTransport(handler)
    return client


class Members:
    """Members behind a mock transport; `seen` is every request that arrived."""

    def __init__(self, handler: Handler) -> None:
        self.seen: list[str] = []
        self._handler = handler
        self.endpoints = mocked(URLS, self._handle)
        self.endpoints._ordered = URLS  # These tests count the requests after the probe.

    def _handle(self, request: httpx.Request) -> httpx.Response:
        self.seen.append(f"{request.method} {request.url.host}")
        return self._handler(request)


def problem(status: int, code: str, outcome: str, *, retryable: bool = True) -> httpx.Response:
    body = {"status": status, "code": code, "detail": "a sentence", "outcome": outcome, "title": "T"}
    return httpx.Response(status, json={**body, "retryable": retryable})


def done(status: int = 200) -> httpx.Response:
    """As a member says it: its answers about keys bear its id."""
    return httpx.Response(status, headers={"oarlock-member": "m1-0123456789abcdef"})


def member(number: int, *, promote: bool = False) -> MemberModel:
    return MemberModel(
        id=f"m{number}-{number:016x}", peer_url=f"http://m{number}", client_url=f"http://c{number}", promote=promote
    )


ONE, TWO, THREE, FOUR = (member(i) for i in range(1, 5))


def now(voters: list[MemberModel], learners: list[MemberModel] | None = None, **more: Any) -> ConfigurationModel:
    return ConfigurationModel(id="2.7", committed=True, voters=voters, learners=learners or [], **more)


def _status(configuration: ConfigurationModel, **changes: Any) -> str:
    storage = {"healthy": True, "free_bytes": 1, "wal_bytes": 1, "cut_bytes": 0, "low_on_space": False}
    body = {
        "state": "Participating",
        "cluster_id": "c+1",
        "node_id": ONE.id,
        "name": "m1",
        "incarnation": ONE.id[3:],
        "version": "0.2.0",
        "cluster_version": 1,
        "role": "leader",
        "term": 2,
        "leader": ONE.id,
        "leader_contact_age_seconds": 0.0,
        "commit_index": 7,
        "applied_index": 7,
        "last_index": 7,
        "last_term": 2,
        "configuration": configuration.model_dump(),
        "state_hash": "",
        "storage": storage,
    }
    return json.dumps(body | changes)


def status_response(state: str, role: str = "follower") -> httpx.Response:
    return httpx.Response(200, text=_status(now([ONE]), state=state, role=role, leader=None))


ESCAPE = re.compile(r"\\(?:[\\ntr]|x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})")


def unescaped(text: str) -> str:
    return ESCAPE.sub(lambda found: found[0].encode().decode("unicode_escape"), text)


def bytes_of_field(field: str) -> bytes:
    """Reads a field of `list` or `watch` as docs/use/command-line.md describes it."""
    return base64.b64decode(field[7:]) if field.startswith("base64:") else unescaped(field).encode()
