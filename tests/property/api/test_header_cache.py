"""Whatever a request with a known head is taken for, the parser takes it for the same."""

import random

import httptools
import pytest

from oarlock.api.transport.http1.header_cache import HeaderCache

KNOWN = (
    b"PUT /v1/kv/some/key HTTP/1.1\r\nHost: a:2379\r\nUser-Agent: x\r\nContent-Length: 5\r\nAccept: */*\r\n\r\nvalue",
    b"GET /v1/kv/some/key HTTP/1.1\r\nHost: a:2379\r\nAccept: */*\r\n\r\n",
    b"POST /v1/commands/add HTTP/1.1\r\ncontent-length: 2\r\nhost: a\r\n\r\n{}",
)
PIECES = (
    *(b"\r\n", b"\n", b"\r", b" ", b":", b"0", b"1", b"5", b"6", b"/", b"%", b"?", b"#", b"\0", b"\xff", b"k", b"-"),
    *(
        b"\r\n\r\n",
        b"Host: b\r\n",
        b"Content-Length: 5\r\n",
        b"content-length:5\r\n",
        b"Transfer-Encoding: chunked\r\n",
    ),
    *(b"HTTP/1.1", b"HTTP/1.0", b"GET ", b"PUT ", b"POST ", b"/v1/kv/", b"/v1/commands/", b"Connection: close\r\n"),
)


class Parsed:
    def __init__(self, data: bytes) -> None:
        self.url, self.body, self.headers, self.ends = b"", b"", list[tuple[bytes, bytes]](), 0
        parser = httptools.HttpRequestParser(self)
        try:
            parser.feed_data(data)
        except httptools.HttpParserError:
            self.ends = 0
        self.method = parser.get_method()
        self.version = parser.get_http_version()
        self.stays = parser.should_keep_alive()

    def on_url(self, url: bytes) -> None:
        self.url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name.lower(), value))

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.ends += 1

    @property
    def others(self) -> list[tuple[bytes, bytes]]:
        """All headers, but for the length's value."""
        return [(name, b"" if name == b"content-length" else value) for name, value in self.headers]


def changed(rng: random.Random) -> bytes:
    data = rng.choice(KNOWN)
    for _ in range(rng.choice((1, 1, 2, 3))):
        at = rng.randrange(len(data) + 1)
        data = data[:at] + rng.choice(PIECES) + data[at + rng.choice((0, 0, 1, 2, 17)) :]
    return data


@pytest.mark.parametrize("seed", range(8))
def test_header_cache_agrees_with_the_http_parser(seed: int) -> None:
    rng, heads = random.Random(seed), HeaderCache()
    known = {}
    for data in KNOWN:
        parsed = Parsed(data)
        heads.remember(data, {"method": parsed.method.decode(), "headers": parsed.headers})
        known[parsed.method.decode()] = parsed
    taken = 0
    for _ in range(4000):
        data = changed(rng)
        found = heads.find(data)
        if found is None:
            continue
        taken += 1
        scope, body = found
        parsed = Parsed(data)
        assert (parsed.ends, parsed.version, parsed.stays) == (1, "1.1", True)
        assert (parsed.method.decode(), parsed.url, parsed.body) == (scope["method"], scope["raw_path"], body)
        assert parsed.others == known[scope["method"]].others
    assert taken > 50


def test_empty_content_length_is_a_cache_miss() -> None:
    heads = HeaderCache()
    for data in KNOWN:
        heads.remember(data, {"method": "", "headers": []})
        assert heads.find(data) is not None
    assert heads.find(b"POST /v1/commands/add HTTP/1.1\r\ncontent-length: \r\nhost: a\r\n\r\n") is None


@pytest.mark.parametrize(
    ("seen", "other"),
    [
        (b"X-Length: 2\r\nContent-Length: 2\r\n\r\nab", b"X-Length: 3\r\nContent-Length: 2\r\n\r\nabc"),
        (b"Content-Length: 00\r\n\r\n", b"Content-Length: 10\r\n\r\na"),
        (b"Content-Length: 0\r\n\r\n", b"Content-L\r\n\r\n"),
        (b"Accept: */*\r\n\r\n", b"Accept: */*\r\n\r\nGET"),
    ],
)
def test_only_an_exact_content_length_header_determines_the_body_length(seen: bytes, other: bytes) -> None:
    heads, line = HeaderCache(), b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\n"
    heads.remember(line + seen, {"headers": Parsed(line + seen).headers})
    assert heads.find(line + other) is None
