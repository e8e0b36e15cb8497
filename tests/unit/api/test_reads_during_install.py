"""Reads during which another state takes the place of the member's, as when a snapshot is installed (rule 18)."""

import asyncio
import itertools
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.in_process_member import RunningMember, install, running_member

from oarlock.api.client_port import ClientApp
from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import CLIENT_CLOSED, Message
from oarlock.kv import encode_delete, encode_put
from oarlock.kv.reads import query
from oarlock.service.reads.selections import Selection
from oarlock.service.reads.views import PARTS

NDJSON = b"application/x-ndjson"
KEYS = [b"k%02d" % n for n in range(30)]


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data") as running:
        for future in [running.node.propose(encode_put(key, b"old")) for key in KEYS]:
            await future
        yield running


@pytest.fixture
def newer(member: RunningMember, tmp_path: Path) -> Any:
    """Installs a state in which two keys have changed and one has gone. Once."""

    def replace() -> None:
        if not (path := tmp_path / "newer.mdb").exists():
            install(
                member.node, path, encode_put(KEYS[0], b"new"), encode_put(KEYS[20], b"new"), encode_delete(KEYS[21])
            )

    return replace


@pytest.fixture
def after_the_read_round(member: RunningMember, newer: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    read = member.node.read

    def replaced() -> asyncio.Future[int]:
        future = read()
        future.add_done_callback(lambda _: newer())  # before whoever waits for it goes on
        return future

    monkeypatch.setattr(member.node, "read", replaced)


@pytest.mark.usefixtures("after_the_read_round")
async def test_read_uses_the_state_installed_after_its_read_round(member: RunningMember) -> None:
    """Rule 9: the round says what the state must hold that is read after it; one from before it may be older."""
    assert (await member.client.get("/v1/kv/k00")).content == b"new"


@pytest.mark.usefixtures("after_the_read_round")
async def test_list_uses_the_state_installed_after_its_read_round(member: RunningMember) -> None:
    page = (await member.client.get("/v1/kv?limit=1")).json()
    assert [item["value"] for item in page["items"]] == ["new"]


@pytest.mark.usefixtures("after_the_read_round")
async def test_barrier_returns_index_and_term_from_the_same_state(member: RunningMember) -> None:
    term = member.node.term
    response = (await member.peer.get("/admin/barrier")).json()
    assert member.node.driver is not None
    assert response == {"index": member.node.environment.applied.index, "term": term + 1}


class Asked:
    """One request to the client port's application. `between` is called when its first page has been read; if it says
    True, the client has gone."""

    def __init__(self, member: RunningMember, path: str, between: Any, *, accept: bytes = b"") -> None:
        self.counts = HttpCounts()
        self.app = ClientApp(member.node, member.limits, self.counts)
        path, _, query_string = path.partition("?")
        self.scope = {"type": "http", "method": "GET", "path": path, "raw_path": path.encode()}
        self.scope |= {"query_string": query_string.encode(), "headers": [(b"accept", accept)]}
        self.between = between
        self.received = 0
        self.status = 0
        self.body = b""

    async def receive(self) -> Message:
        """The member listens for the client's leaving as soon as an answer takes more than one turn."""
        self.received += 1
        if not self.between():
            await asyncio.Event().wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        self.status = message.get("status", self.status)
        self.body += message.get("body", b"")

    async def response(self) -> bytes:
        async with asyncio.timeout(20):
            await self.app(self.scope, self.receive, self.send)
        assert self.received == 1, "there was one page only"
        return self.body


@pytest.fixture
def short_pages(member: RunningMember, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes each page of ten keys take one event loop iteration."""
    monkeypatch.setattr(query, "PAGE_STEPS", 10 * PARTS)
    monkeypatch.setattr(member.node.scheduler, "clock", itertools.count(step=1.0).__next__)


@pytest.mark.usefixtures("short_pages")
async def test_stream_continues_at_its_revision_in_the_new_state(member: RunningMember, newer: Any) -> None:
    asked = Asked(member, "/v1/kv", newer, accept=NDJSON)
    items = [json.loads(line) for line in (await asked.response()).splitlines()]
    assert [(item.get("key"), item.get("value")) for item in items] == [(key.decode(), "old") for key in KEYS]


async def test_stream_reports_its_own_revision_if_the_store_changes_before_its_first_page(
    member: RunningMember, newer: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    revision, page = member.node.revision, Selection.page

    def after_a_change(*arguments: Any) -> Any:
        newer()
        return page(*arguments)

    monkeypatch.setattr(Selection, "page", after_a_change)
    response = await member.client.get("/v1/kv", headers={"accept": NDJSON.decode()})
    assert int(response.headers["oarlock-revision"]) == revision < member.node.revision


@pytest.mark.usefixtures("short_pages")
async def test_count_continues_at_its_revision_in_the_new_state(member: RunningMember, newer: Any) -> None:
    revision = member.node.revision
    asked = Asked(member, "/v1/kv?prefix=k&count_only=true", newer)
    assert json.loads(await asked.response()) == {"count": len(KEYS), "revision": revision}


@pytest.mark.usefixtures("short_pages")
async def test_removed_member_ends_a_stream_with_an_error(member: RunningMember) -> None:
    def removed() -> None:
        member.node.lifecycle.mark_removed()

    asked = Asked(member, "/v1/kv", removed, accept=NDJSON)
    lines = (await asked.response()).splitlines()
    assert len(lines) == 11
    assert json.loads(lines[-1])["code"] == "removed"


@pytest.mark.usefixtures("short_pages")
@pytest.mark.parametrize(("path", "accept"), [("/v1/kv", NDJSON), ("/v1/kv?prefix=k&count_only=true", b"")])
async def test_scan_stops_when_the_client_disconnects(member: RunningMember, path: str, accept: bytes) -> None:
    """Rule 33: else who asks and leaves would keep a processor busy."""
    asked = Asked(member, path, lambda: True, accept=accept)
    assert (await asked.response()).count(b"\n") == (10 if accept else 0)
    assert asked.counts.requests == {("GET /v1/kv", CLIENT_CLOSED): 1}
