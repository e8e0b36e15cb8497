"""Bad input on every port of a real process, through real sockets: a clear answer, a counter, nothing lost."""

import json
import os
import pathlib
import random
import socket
from collections.abc import Iterator
from functools import partial

import httpx
import pytest
from tests.support.process_cluster import MemberProcess
from tests.support.waiting import wait_until

TOKEN = "a-token-that-nobody-may-see"
PATIENCE_SECONDS = 30.0
BIG = 1536 * 1024


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MemberProcess]:
    root = tmp_path_factory.mktemp("sockets")
    (root / "token").write_text(TOKEN)
    process = MemberProcess("m1", root, root / "token", ["--max-connections", "40"])
    process.start()
    try:
        _until(lambda: httpx.get(f"{process.ops_url}/healthz/startup", trust_env=False).status_code == 200)
        admin = httpx.Client(base_url=process.peer_url, headers={"authorization": f"Bearer {TOKEN}"}, trust_env=False)
        _until(lambda: admin.post("/admin/bootstrap", json={"request_id": "r", "cluster_id": "c"}).status_code == 200)
        _until(lambda: httpx.put(f"{process.client_url}/v1/kv/kept", content=b"kept", trust_env=False).is_success)
        httpx.put(f"{process.client_url}/v1/kv/large", content=os.urandom(BIG), trust_env=False)
        yield process
        assert process.stop() == 0
        assert "Traceback" not in process.log.read_text()
        assert TOKEN not in process.log.read_text()
    finally:
        process.kill()


@pytest.fixture(autouse=True)
def nothing_is_lost(member: MemberProcess) -> Iterator[None]:
    before = _status(member)
    yield
    after = _status(member)
    assert after["state_hash"] == before["state_hash"]
    assert after["state"] == "Participating"
    assert httpx.get(f"{member.client_url}/v1/kv/kept", trust_env=False).content == b"kept"


_until = partial(wait_until, seconds=PATIENCE_SECONDS, ignore=(httpx.HTTPError,))


def _status(member: MemberProcess) -> dict[str, object]:
    response = httpx.get(
        f"{member.peer_url}/admin/status", headers={"authorization": f"Bearer {TOKEN}"}, trust_env=False
    )
    parsed: dict[str, object] = response.json()
    return parsed


def _count(member: MemberProcess, port: str, reason: str) -> float:
    name = f'oarlock_http_connections_rejected_total{{port="{port}",reason="{reason}"}} '
    text = httpx.get(f"{member.ops_url}/metrics", trust_env=False).text
    return next((float(line.removeprefix(name)) for line in text.splitlines() if line.startswith(name)), 0.0)


def _exchange(port: int, data: bytes, *, half_close: bool = False) -> bytes:
    """Sends, and reads until the member closes. A reset counts as the end."""
    received = b""
    with socket.create_connection(("127.0.0.1", port), timeout=20) as connection:
        try:
            connection.sendall(data)
            if half_close:
                connection.shutdown(socket.SHUT_WR)
            while chunk := connection.recv(65536):
                received += chunk
        except BrokenPipeError, ConnectionResetError:
            pass
    return received


PORTS = {"client": 0, "peer": 1, "ops": 2}


@pytest.mark.parametrize("port", PORTS)
def test_garbage_is_rejected_with_400_and_counted(member: MemberProcess, port: str) -> None:
    before = _count(member, port, "malformed")
    response = _exchange(member.ports[PORTS[port]], b"\x16\x03\x01garbage\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 400 ")
    assert json.loads(response.partition(b"\r\n\r\n")[2])["code"] == "malformed_request"
    assert _count(member, port, "malformed") == before + 1


@pytest.mark.parametrize("port", PORTS)
def test_member_survives_random_bytes_on_every_port(member: MemberProcess, port: str) -> None:
    rng = random.Random(7)
    for _ in range(30):
        _exchange(member.ports[PORTS[port]], rng.randbytes(rng.randrange(1, 3000)) + b"\r\n\r\n", half_close=True)


def test_half_closed_client_gets_responses_to_its_complete_requests(member: MemberProcess) -> None:
    """As `nc -N`, socat and some proxies do. Half a request is told so."""
    port = member.ports[0]
    get = b"GET /v1/kv%s HTTP/1.1\r\nhost: x\r\naccept: %s\r\n\r\n"
    kept, absent = get % (b"/kept", b"*/*"), get % (b"/absent", b"*/*")
    assert _exchange(port, kept, half_close=True).endswith(b"kept")
    assert len(_exchange(port, get % (b"/large", b"*/*"), half_close=True)) > BIG
    assert _exchange(port, get % (b"", b"application/x-ndjson"), half_close=True).endswith(b"\r\n0\r\n\r\n")
    three = _exchange(port, kept + absent + kept, half_close=True)
    assert [part[:3] for part in three.split(b"HTTP/1.1 ")[1:]] == [b"200", b"404", b"200"]
    assert _exchange(port, kept[:-1], half_close=True).startswith(b"HTTP/1.1 400 ")


def test_response_to_a_head_request_has_no_body(member: MemberProcess) -> None:
    """Of whatever length the GET's would be: what follows on the connection is the next answer."""
    paths = (b"/v1/kv", b"/v1/kv?count_only", b"/v1/snapshot", b"/v1/status", b"/v1/cluster", b"/v1/kv/large", b"/v1/x")
    heads = b"".join(b"HEAD " + path + b" HTTP/1.1\r\nhost: x\r\n\r\n" for path in paths)
    response = _exchange(member.ports[0], heads, half_close=True)
    responses = response.removesuffix(b"\r\n\r\n").split(b"\r\n\r\n")
    assert [each[:13] for each in responses] == [b"HTTP/1.1 200 "] * 6 + [b"HTTP/1.1 404 "]


def test_http_1_0_client_gets_no_chunked_encoding(member: MemberProcess) -> None:
    """HTTP/1.0: the end of a list of unknown length is the end of the connection."""
    response = _exchange(member.ports[0], b"GET /v1/kv?keys_only HTTP/1.0\r\naccept: application/x-ndjson\r\n\r\n")
    head, _, body = response.partition(b"\r\n\r\n")
    assert b"chunked" not in head.lower()
    assert {"kept", "large"} <= {json.loads(line)["key"] for line in body.splitlines()}


def test_truncated_requests_change_nothing(member: MemberProcess) -> None:
    """A body that breaks off is never written, at whatever byte it does."""
    request = b"PUT /v1/kv/kept HTTP/1.1\r\nhost: x\r\ncontent-length: 10\r\n\r\n0123456789"
    for end in (1, 20, len(request) - 10, len(request) - 1):
        with socket.create_connection(("127.0.0.1", member.ports[0]), timeout=20) as connection:
            connection.sendall(request[:end])
    chunked = b"PUT /v1/kv/kept HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n5\r\nabcde\r\n"
    with socket.create_connection(("127.0.0.1", member.ports[0]), timeout=20) as connection:
        connection.sendall(chunked)


def test_request_with_an_h2c_upgrade_header_keeps_its_body(member: MemberProcess) -> None:
    """As Java's HttpClient makes it with a first request, and curl with --http2."""
    body = b'{"then": [{"get": "kept"}]}'
    head = b"POST /v1/txn HTTP/1.1\r\nhost: x\r\nconnection: upgrade, http2-settings, close\r\nupgrade: h2c\r\n"
    head += b"http2-settings: AAMAAABkAAQAAP__\r\ncontent-length: %d\r\n\r\n" % len(body)
    response = _exchange(member.ports[0], head + body)
    assert response.startswith(b"HTTP/1.1 200 ")
    assert b'"value":"kept"' in response


def test_oversized_body_is_rejected_with_413_before_it_is_sent(member: MemberProcess) -> None:
    """With Expect: 100-continue the client never sends it; without, it is cut off."""
    head = b"PUT /v1/kv/big HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n" % (BIG + 1)
    response = _exchange(member.ports[0], head + b"expect: 100-continue\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 413 ")
    assert b"100 Continue" not in response


def test_oversized_chunked_body_is_rejected_with_413(member: MemberProcess) -> None:
    head = b"PUT /v1/kv/big HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    chunk = b"%x\r\n" % 65536 + b"x" * 65536 + b"\r\n"
    response = _exchange(member.ports[0], head + chunk * 40)
    assert response.startswith(b"HTTP/1.1 413 "), "the answer is not overtaken by a reset"
    assert httpx.get(f"{member.client_url}/v1/kv/big", trust_env=False).status_code == 404


def test_oversized_request_headers_are_rejected_and_counted(member: MemberProcess) -> None:
    before = _count(member, "client", "head_too_large")
    response = _exchange(member.ports[0], b"GET / HTTP/1.1\r\nhost: x\r\nx: " + b"v" * 40_000 + b"\r\n\r\n")
    assert response == b"" or response.startswith(b"HTTP/1.1 431 ")
    assert _count(member, "client", "head_too_large") == before + 1


def test_connections_beyond_the_limit_get_503_until_others_close(member: MemberProcess) -> None:
    before = _count(member, "client", "too_many_connections")
    held = [socket.create_connection(("127.0.0.1", member.ports[0]), timeout=20) for _ in range(40)]
    try:
        response = _exchange(member.ports[0], b"")
        assert response.startswith(b"HTTP/1.1 503 ")
        assert json.loads(response.partition(b"\r\n\r\n")[2])["outcome"] == "not_applied"
    finally:
        for connection in held:
            connection.close()
    assert _count(member, "client", "too_many_connections") >= before + 1
    _until(lambda: httpx.get(f"{member.client_url}/v1/kv/kept", trust_env=False).status_code == 200)


def test_client_that_does_not_read_does_not_block_other_clients(member: MemberProcess) -> None:
    request = b"GET /v1/kv/large HTTP/1.1\r\nhost: x\r\n\r\n"
    with socket.create_connection(("127.0.0.1", member.ports[0]), timeout=20) as connection:
        connection.sendall(request * 20)
        for _ in range(20):
            assert httpx.get(f"{member.client_url}/v1/kv/kept", timeout=5, trust_env=False).content == b"kept"


def test_pipelined_requests_are_answered_in_order(member: MemberProcess) -> None:
    one = b"GET /v1/kv/%s HTTP/1.1\r\nhost: x\r\n\r\n"
    last = b"GET /v1/kv/kept HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
    response = _exchange(member.ports[0], one % b"kept" + one % b"absent" + one % b"kept" + last)
    assert [part[:3] for part in response.split(b"HTTP/1.1 ")[1:]] == [b"200", b"404", b"200", b"200"]
    assert response.endswith(b"kept")


def test_peer_port_returns_401_and_reveals_nothing_without_the_token(member: MemberProcess) -> None:
    for path in (b"/admin/status", b"/raft/stream?kind=control", b"/raft/snapshot/abc"):
        response = _exchange(member.ports[1], b"GET " + path + b" HTTP/1.1\r\nhost: x\r\n\r\n")
        assert response.startswith(b"HTTP/1.1 401 ")
        assert TOKEN.encode() not in response
        assert b"m1-" not in response


def test_data_directory_is_accessible_only_to_its_owner(member: MemberProcess) -> None:
    assert pathlib.Path(member.directory).stat().st_mode & 0o077 == 0
