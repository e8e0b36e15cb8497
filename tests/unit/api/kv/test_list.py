"""Lists by prefix over HTTP: pages that show one revision, and the stream of all."""

import json
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from tests.support.in_process_member import RunningMember, running_member

from oarlock.service.reads.views import View

pytestmark = pytest.mark.asyncio(loop_scope="module")

NDJSON = {"accept": "application/x-ndjson"}
MANY = 2500


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path_factory.mktemp("member") / "data") as running:
        for name in ("a/1", "a/2", "a/3", "b/1"):
            await running.client.put(f"/v1/kv/{name}", content=name.encode())
        yield running


async def test_list_by_prefix_in_order(member: RunningMember) -> None:
    body = (await member.client.get("/v1/kv?prefix=a/")).json()
    assert [(i["key"], i["value"]) for i in body["items"]] == [("a/1", "a/1"), ("a/2", "a/2"), ("a/3", "a/3")]
    assert body["more"] is False
    assert "next" not in body


async def test_list_of_everything_without_a_prefix(member: RunningMember) -> None:
    keys = [i["key"] for i in (await member.client.get("/v1/kv?keys_only=true")).json()["items"]]
    assert keys == sorted(keys)
    assert {"a/1", "b/1"} <= set(keys)


async def test_all_pages_are_read_at_the_same_revision(member: RunningMember) -> None:
    """Rule 24: what is written meanwhile does not show."""
    first = await member.client.get("/v1/kv?prefix=a/&limit=2&keys_only")
    page = first.json()
    assert [i["key"] for i in page["items"]] == ["a/1", "a/2"]
    assert all("value" not in i for i in page["items"])
    assert page["more"] is True
    assert first.headers["link"] == f'<{page["next"]}>; rel="next"'
    await member.client.put("/v1/kv/a/25", content=b"new")
    second = (await member.client.get(page["next"])).json()
    assert [i["key"] for i in second["items"]] == ["a/3"]
    assert second["revision"] == page["revision"]
    assert second["more"] is False
    await member.client.delete("/v1/kv/a/25")


async def test_next_link_supports_binary_keys(member: RunningMember) -> None:
    await member.client.put("/v1/kv/%FF%261", content=b"")
    await member.client.put("/v1/kv/%FF%262", content=b"")
    page = (await member.client.get("/v1/kv?prefix=%FF%26&limit=1")).json()
    following = (await member.client.get(page["next"])).json()
    assert [i["key_b64"] for i in page["items"] + following["items"]] == ["/yYx", "/yYy"]


async def test_count_only_returns_the_count_without_items(member: RunningMember) -> None:
    body = (await member.client.get("/v1/kv?prefix=a/&count_only=true")).json()
    assert body == {"count": 3, "revision": body["revision"]}


async def test_list_at_an_older_revision(member: RunningMember) -> None:
    revision = (await member.client.put("/v1/kv/c/1", content=b"old")).json()["revision"]
    await member.client.put("/v1/kv/c/1", content=b"new")
    await member.client.put("/v1/kv/c/2", content=b"new")
    body = (await member.client.get(f"/v1/kv?prefix=c/&revision={revision}")).json()
    assert [(i["key"], i["value"]) for i in body["items"]] == [("c/1", "old")]


async def test_stream_gives_every_key_across_pages(member: RunningMember) -> None:
    futures = [member.node.propose(_put(b"many/%05d" % i)) for i in range(MANY)]
    for future in futures:
        await future
    response = await member.client.get("/v1/kv?prefix=many/&keys_only=true", headers=NDJSON)
    assert response.headers["content-type"] == "application/x-ndjson"
    keys = [json.loads(line)["key"] for line in response.text.splitlines()]
    assert keys == [f"many/{i:05}" for i in range(MANY)]
    counted = (await member.client.get("/v1/kv?prefix=many/&count_only=true")).json()
    assert counted["count"] == MANY


async def test_stream_stops_at_its_limit(member: RunningMember) -> None:
    response = await member.client.get("/v1/kv?prefix=a/&limit=2", headers=NDJSON)
    assert [json.loads(line)["key"] for line in response.text.splitlines()] == ["a/1", "a/2"]


async def test_stream_without_matching_keys_is_empty(member: RunningMember) -> None:
    response = await member.client.get("/v1/kv?prefix=nothing/", headers=NDJSON)
    assert (response.status_code, response.content) == (200, b"")


@pytest.mark.parametrize("accept", ["application/json", "application/x-ndjson"])
@pytest.mark.parametrize("query", ["", "prefix=a/&limit=2", "count_only", "revision=1", "revision=99999999", "limit=x"])
async def test_head_has_the_headers_of_the_list(member: RunningMember, query: str, accept: str) -> None:
    """But for its length, which only the body tells."""
    url, headers = f"/v1/kv?{query}", {"accept": accept, "x-request-id": "r"}
    complete = await member.client.get(url, headers=headers)
    head = await member.client.head(url, headers=headers)
    assert (head.status_code, head.content) == (complete.status_code, b"")
    expected_headers = dict(complete.headers)
    if complete.is_success:
        expected_headers.pop("content-length", None)
    assert dict(head.headers) == expected_headers
    assert "link" in head.headers or "limit=2" not in query or accept != "application/json"


@pytest.mark.parametrize(("query", "accept"), [("count_only", "*/*"), ("keys_only", "application/x-ndjson")])
async def test_head_of_a_count_or_stream_does_not_scan_keys(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch, query: str, accept: str
) -> None:
    monkeypatch.delattr(View, "page")
    assert (await member.client.head(f"/v1/kv?{query}", headers={"accept": accept})).status_code == 200


@pytest.mark.parametrize(
    ("query", "status", "code"),
    [
        ("limit=0", 400, "invalid_argument"),
        ("limit=1001", 400, "invalid_argument"),
        ("limit=x", 400, "invalid_argument"),
        ("revision=0", 400, "invalid_argument"),
        ("revision=99999999", 400, "future_revision"),
        ("recursive=true", 400, "unknown_parameter"),
        ("keys_only=maybe", 400, "invalid_argument"),
        ("prefix=" + "p" * 1537, 413, "request_too_large"),
    ],
)
async def test_list_with_invalid_parameters_is_rejected(
    member: RunningMember, query: str, status: int, code: str
) -> None:
    response = await member.client.get(f"/v1/kv?{query}")
    assert (response.status_code, response.json()["code"]) == (status, code)


async def test_compacted_page_returns_410_with_the_compaction_revision(member: RunningMember) -> None:
    """Rule 24: a pinned page below the floor is an error, never a mixture."""
    from oarlock.kv import encode_compact

    page = (await member.client.get("/v1/kv?prefix=a/&limit=1")).json()
    floor = (await member.client.put("/v1/kv/a/1", content=b"later")).json()["revision"]
    await member.node.propose(encode_compact(floor))
    response = await member.client.get(page["next"])
    assert (response.status_code, response.json()["code"], response.json()["compact_revision"]) == (
        410,
        "compacted",
        floor,
    )
    one = await member.client.get(f"/v1/kv/a/1?revision={page['revision']}")
    assert one.status_code == 410


def _put(key: bytes) -> bytes:
    from oarlock.kv import encode_put

    return encode_put(key, b"")
