"""Rule 8 (outcomes) in the HTTP layer: random pipelines of valid and broken requests, against a real member."""

import asyncio
import random
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.support.in_process_member import RunningMember, running_member
from tests.support.raw_http import Connection, Port

from oarlock.api.client_port import ClientApp
from oarlock.kv import encode_put, get
from oarlock.kv.leases.leases import queue_of

STREAMS = 150


class Write(NamedTuple):
    """A request that changes `name` and nothing else."""

    kind: str
    name: bytes
    data: bytes

    def took_effect(self, member: RunningMember) -> bool:
        with member.node.environment.reader() as trees:
            if self.kind == "lock":
                return bool(queue_of(trees, self.name))
            return (get(trees, self.name) is None) == self.kind.startswith("delete")


def random_write(rng: random.Random, name: bytes) -> Write:
    kind, line, body = rng.choice(
        [
            ("put", b"PUT /v1/kv/%s" % name, b"value"),
            ("put", b"PUT /v1/kv/%s?ttl_seconds=600" % name, b"value"),
            ("put", b"PUT /v1/kv/%s" % name, b"v" * 20_000),  # too large for the fast path
            ("put", b"POST /v1/txn", b'{"then":[{"put":"%s","value":"v"},{"get":"x"}]}' % name),
            ("put", b"POST /v1/batch", b'{"operations":[{"put":"%s","value":"v"}]}' % name),
            ("lock", b"POST /v1/locks/%s" % name, b'{"ttl_seconds":600}'),
            ("delete", b"DELETE /v1/kv/%s" % name, b""),
            ("delete", b"DELETE /v1/kv/%s" % name, b"unused"),
            ("delete prefix", b"DELETE /v1/kv?prefix=%s" % name, b"unused"),
        ]
    )
    head = line + b" HTTP/1.1\r\nhost: x\r\n"
    head += rng.choice(
        [b""] * 20
        + [b"expect: 100-continue\r\n", b"connection: close\r\n", b"connection: upgrade\r\nupgrade: h2c\r\n"]
        + [b"host: y\r\n", b"bad header\r\n", b"long: " + b"x" * 3000 + b"\r\n", b"content-range: bytes 0-1/9\r\n"]
    )
    sized = b"content-length: %d\r\n\r\n%s" % (len(body), body)
    chunks = b"transfer-encoding: chunked\r\n\r\n" + (b"%x\r\n%s\r\n" % (len(body), body) if body else b"")
    rest = rng.choice(
        [sized] * 8
        + [chunks + b"0\r\n\r\n", chunks + b"0\r\nconnection: upgrade\r\nupgrade: h2c\r\n\r\n"]
        + [sized + b"\xc3\x9fe", chunks + b"zz\r\n", chunks + b"0\r\nbad trailer\r\n\r\n"]
        + [b"content-length: %d\r\n\r\n%s" % (len(body) + 2, body), b"transfer-encoding: gzip\r\n\r\n" + body]
    )
    return Write(kind, name, head + rest)


async def send_in_pieces(rng: random.Random, connection: Connection, data: bytes) -> None:
    """Sends all or a part of `data` with random pauses. A time limit or a shutdown may come at any point."""
    end = rng.choice([len(data), len(data), len(data) - 1, rng.randrange(len(data))])
    cuts = sorted(rng.randint(0, end) for _ in range(rng.choice([0, 1, 4])))
    for start, stop in zip([0, *cuts], [*cuts, end], strict=True):
        if start < stop:
            connection.send(data[start:stop])
        for _ in range(rng.choice([0, 0, 1, 3, 30])):
            await asyncio.sleep(0)
        event = rng.random()
        if event < 0.2:
            connection.protocol.sweep(asyncio.get_running_loop().time() + 60)
        elif event < 0.25:
            connection.protocol.shutdown()


@pytest.mark.parametrize("seed", range(4))
async def test_a_request_reported_as_not_applied_changed_nothing(tmp_path: Path, seed: int) -> None:
    rng, seen = random.Random(seed), Counter[str]()
    async with running_member(tmp_path / "data") as member:
        port = Port(ClientApp(member.node, member.limits, member.counts))
        for stream in range(STREAMS):
            writes = [random_write(rng, b"%d-%d." % (stream, number)) for number in range(rng.randint(1, 4))]
            existing = [write.name for write in writes if write.kind.startswith("delete")]
            await asyncio.gather(*[member.node.propose(encode_put(name, b"")) for name in existing])
            connection = Connection(port)
            await send_in_pieces(rng, connection, b"".join(write.data for write in writes))
            responses = await connection.finish()
            await member.node.propose(encode_put(b"barrier", b""))  # everything proposed earlier is now applied
            for number, write in enumerate(writes):
                where = f"stream {stream}, request {number} of {[one.data[:200] for one in writes]}: {responses}"
                if number >= len(responses):
                    assert not write.took_effect(member), f"a write got no response: {where}"
                    seen["dropped"] += 1
                elif responses[number].status < 300:
                    assert write.took_effect(member), where
                    seen["applied"] += 1
                else:
                    assert responses[number].problem["outcome"] == "not_applied", where
                    assert not write.took_effect(member), where
                    seen[responses[number].problem["code"]] += 1
    assert {"dropped", "applied", "malformed_request", "request_timeout"} <= seen.keys(), seen
