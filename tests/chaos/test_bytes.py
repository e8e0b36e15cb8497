"""Sends malformed, oversized and truncated requests to every port of every member, under load."""

import asyncio
import contextlib
import pathlib
import random
from collections import Counter
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest
from tests.chaos.oracles import Observation
from tests.chaos.scenario import Trial, trial

THREE = ("a", "b", "c")
RESPONSE_SECONDS = 1.0  # A truncated request gets no response.
TWO_LENGTHS = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab"
HUGE_HEADER = b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * (1 << 20) + b"\r\n\r\n"
HUGE_BODY = b"PUT /v1/kv/huge HTTP/1.1\r\nHost: x\r\nContent-Length: 4000000\r\n\r\n" + b"x" * 4_000_000
HUGE_UNANNOUNCED = (
    b"PUT /v1/kv/huge HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    + b"%x\r\n%b\r\n0\r\n\r\n" % (2_000_000, b"x" * 2_000_000)
)
CUT_HEAD = b"PUT /v1/kv/cut HTTP/1.1\r\nHost: x\r\nContent-Le"
CUT_SHORT = b"PUT /v1/kv/cut HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n" + b"x" * 1000
STREAM = b"GET /raft/stream?kind=control HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\noarlock-hello: %s\r\n\r\n"
NOTES = (
    b"PUT /admin/notes HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\n"
    b'Content-Length: %d\r\n\r\n{"pod_uid": "%s"'
)

REJECTED = 'oarlock_http_connections_rejected_total{port="%s",reason="%s"}'
RESPONSES = 'oarlock_http_requests_total{code="%d",route="%s"}'
BAD_HELLO = 'oarlock_peer_rejected_total{reason="bad_hello"}'
PUT_KEY = "PUT /v1/kv/{key}"


class Message(NamedTuple):
    kind: str  # Each kind is sent and counted separately.
    data: bytes
    counted: str  # the metric series that the message increments, or empty if there is none


def messages(choice: random.Random, port: str, token: bytes) -> list[Message]:
    """Returns the invalid messages for a port, each with the metric that counts its rejection.

    Some messages have the cluster's token, so that they pass the peer port's authentication.
    """
    malformed, large_head = (REJECTED % (port, reason) for reason in ("malformed", "head_too_large"))
    # These series count an oversized body and a truncated body in a request without a token.
    large, cut = {
        "client": (RESPONSES % (413, PUT_KEY), RESPONSES % (499, PUT_KEY)),
        "peer": (RESPONSES % (401, "other"),) * 2,
        "ops": (RESPONSES % (405, "other"),) * 2,
    }[port]
    # Shorter data could be the start of a valid request.
    garbage = [choice.randbytes(choice.randrange(64, 1 << 14)) for _ in range(8)]
    streams = [STREAM % (token, handshake) for handshake in (b"", b"{}", b"garbage", b"{" * 5000)]
    unknown = BAD_HELLO if port == "peer" else RESPONSES % (404, "other")
    made = [
        *(Message("garbage", data, malformed) for data in (*garbage, TWO_LENGTHS)),
        *(Message("garbage", stream, unknown) for stream in streams),
        *(Message("garbage", stream + choice.randbytes(4096), malformed) for stream in streams),
        Message("oversized", HUGE_HEADER, large_head),
        Message("oversized", HUGE_BODY, large),
        Message("oversized", HUGE_UNANNOUNCED, large),
        Message("truncated", CUT_HEAD, ""),
        Message("truncated", CUT_SHORT, cut),
    ]
    if port == "peer":
        made.append(Message("oversized", NOTES % (token, 4_000_000, b"x" * 3_999_000), RESPONSES % (413, "other")))
        made.append(Message("truncated", NOTES % (token, 100, b"cut"), RESPONSES % (400, "PUT /admin/notes")))
    return made


async def send(url: str, data: bytes) -> None:
    """Sends as much of the data as the member accepts, and disconnects after the response or a short timeout."""
    at = urlsplit(url)
    try:
        reader, writer = await asyncio.open_connection(at.hostname, at.port)
        try:
            async with asyncio.timeout(RESPONSE_SECONDS):
                writer.write(data)
                await writer.drain()
                await reader.read(-1)
        finally:
            writer.close()
    except OSError, TimeoutError:
        pass


async def samples(t: Trial, name: str) -> Counter[str]:
    """Returns all metric samples of the member."""
    text = (await t.cluster.http.get(f"{t.member(name).ops_url}/metrics")).text
    lines = (line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))
    return Counter({sample: int(float(value)) for sample, value in lines})


async def refused(t: Trial, name: str, port: str, url: str, sent: list[Message], seen: Observation) -> None:
    """Sends messages of one kind, and checks that each increments its metric."""
    kind, before = sent[0].kind, await samples(t, name)
    await asyncio.gather(*(send(url, message.data) for message in sent))
    expected = Counter(message.counted for message in sent if message.counted)
    with contextlib.suppress(TimeoutError):  # A member notices a disconnect with a short delay.
        async with asyncio.timeout(5):
            while not expected <= await samples(t, name) - before:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    grown = await samples(t, name) - before
    for sample, count in sorted(expected.items()):
        seen.measured(f"{kind} at {port} of {name}, {sample}", grown[sample], count)


@pytest.mark.long
async def test_garbage_on_every_port_is_rejected_without_disturbing_clients(tmp_path: pathlib.Path) -> None:
    """Each message is rejected and counted, and causes no write, no election and no pause for clients."""
    choice = random.Random(4)
    async with trial(tmp_path, *THREE) as t:
        term = (await t.cluster.status(await t.leader()))["term"]
        async with t.fault("garbage on every port") as seen:
            for name in THREE:
                member = t.member(name)
                ports = {"client": member.client_url, "peer": member.peer_url, "ops": member.ops_url}
                for port, url in ports.items():
                    made = messages(choice, port, t.cluster.token.encode())
                    for kind in ("garbage", "oversized", "truncated"):
                        sent = [message for message in made if message.kind == kind]
                        await refused(t, name, port, url, sent, seen)
        assert (await t.cluster.status(await t.leader()))["term"] == term
        for name in THREE:
            assert (await t.cluster.status(name))["pod_uid"] is None
            for key in ("cut", "huge", "a"):
                response = await t.cluster.http.get(f"{t.member(name).client_url}/v1/kv/{key}")
                assert (response.status_code, response.json()["code"]) == (404, "key_not_found"), (
                    f"member {name} did not report the key {key} of a rejected request as absent: {response.text[:200]}"
                )
        gap = t.load.disturbances[0].gap_seconds
        assert gap < 1, f"no write was acknowledged for {gap:.2f} s, expected less than 1 s"
