"""How the commands speak to members: what is repeated, what never is, and what an error says."""

import socket
import threading
from pathlib import Path

import httpx
import pytest
from tests.unit.cli.support import URLS, Members, done, problem

from oarlock.base.stdio import printable
from oarlock.cli import command_client
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import split_endpoints
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, exit_code
from oarlock.cli.process.token_reload import read_token
from oarlock.client import diagnostics
from oarlock.client.diagnostics import call_error
from oarlock.errors import CallError, WrongEndpoint


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_client, "PAUSE_SECONDS", 0.0)
    monkeypatch.setattr(diagnostics, "speaks_tls", lambda url: False)  # the hosts here have no address to ask


def refuses_at_a(request: httpx.Request) -> httpx.Response:
    if request.url.host == "a":
        raise httpx.ConnectError("refused", request=request)
    return done()


def breaks(request: httpx.Request) -> httpx.Response:
    raise httpx.ReadError("broken", request=request)


def test_request_that_was_never_sent_is_retried_on_the_next_member() -> None:
    members = Members(refuses_at_a)
    assert members.endpoints.write("PUT", "/v1/kv/a").status_code == 200
    assert members.endpoints.read("/v1/kv/a").status_code == 200
    assert members.seen == ["PUT a", "PUT b", "GET a", "GET b"]


def test_write_without_idempotency_key_is_sent_once_with_unknown_outcome() -> None:
    """X1, rule 8: never repeated by itself, and the error says that it may have happened."""
    members = Members(breaks)
    with pytest.raises(CallError, match="may have been applied") as error:
        members.endpoints.write("PUT", "/v1/kv/a")
    assert exit_code(error.value) == UNKNOWN
    assert members.seen == ["PUT a"]


def test_write_with_an_idempotency_key_is_retried_until_it_succeeds() -> None:
    responses = [httpx.ReadError("broken"), problem(504, "timeout", "unknown"), done()]

    def handler(request: httpx.Request) -> httpx.Response:
        response = responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return response

    members = Members(handler)
    assert members.endpoints.write("PUT", "/v1/kv/a", headers={"idempotency-key": "k"}).status_code == 200
    assert members.seen == ["PUT a", "PUT b", "PUT a"]


def test_write_with_idempotency_key_and_no_response_has_unknown_outcome() -> None:
    members = Members(breaks)
    with pytest.raises(CallError) as error:
        members.endpoints.write("PUT", "/v1/kv/a", headers={"idempotency-key": "k"})
    assert exit_code(error.value) == UNKNOWN
    assert len(members.seen) == command_client.ROUNDS * len(URLS)


def test_read_is_retried_on_every_member() -> None:
    members = Members(lambda request: problem(503, "no_leader", "not_applied"))
    with pytest.raises(CallError, match="no_leader"):
        members.endpoints.read("/v1/kv/a")
    assert len(members.seen) == command_client.ROUNDS * len(URLS)


@pytest.mark.parametrize("code", ["removed", "idle", "not_ready", "stopping", "no_leader"])
def test_write_that_was_not_applied_is_retried_on_the_next_member(code: str) -> None:
    responses = {"a": problem(503, code, "not_applied"), "b": done(201)}
    members = Members(lambda request: responses[request.url.host])
    assert members.endpoints.write("PUT", "/v1/kv/a").status_code == 201
    assert members.seen == ["PUT a", "PUT b"]


def test_write_that_every_member_rejects_is_tried_once_per_member() -> None:
    members = Members(lambda request: problem(503, "no_leader", "not_applied"))
    with pytest.raises(CallError, match=r"no_leader.*Nothing was changed") as error:
        members.endpoints.write("PUT", "/v1/kv/a")
    assert exit_code(error.value) == FAILED
    assert members.seen == ["PUT a", "PUT b"]


@pytest.mark.parametrize(
    "response",
    [
        problem(503, "forward_broken", "unknown"),
        problem(504, "timeout", "unknown"),
        problem(429, "overloaded", "not_applied"),
        problem(412, "precondition_failed", "not_applied"),
        problem(503, "final", "not_applied", retryable=False),
    ],
)
def test_write_is_not_retried_elsewhere_if_that_is_unsafe_or_pointless(response: httpx.Response) -> None:
    """Rule 8: after an outcome that is not known for certain, no second member is asked."""
    members = Members(lambda request: response)
    assert members.endpoints.write("PUT", "/v1/kv/a") is response
    assert members.seen == ["PUT a"]


@pytest.mark.parametrize("first", [httpx.ReadError("broken"), problem(504, "timeout", "unknown")])
def test_rejection_after_an_unknown_outcome_leaves_the_outcome_unknown(first: httpx.Response | Exception) -> None:
    """Rule 8: the second attempt was not applied, the first one may have been."""
    responses = [first]

    def handler(request: httpx.Request) -> httpx.Response:
        response = responses.pop() if responses else problem(503, "no_leader", "not_applied")
        if isinstance(response, Exception):
            raise response
        return response

    with pytest.raises(CallError, match="may have been applied") as error:
        Members(handler).endpoints.write("PUT", "/v1/kv/a", headers={"idempotency-key": "k"})
    assert exit_code(error.value) == UNKNOWN


OTHER_PORT = [
    (problem(401, "unauthorized", "not_applied"), FAILED, "http://a is a member's peer URL"),
    (problem(404, "no_such_route", "not_applied"), FAILED, "http://a is the wrong port of a member"),
    (problem(405, "method_not_allowed", "not_applied"), FAILED, "http://a is the wrong port of a member"),
]
NO_MEMBER = [
    (httpx.Response(200, json={"revision": 3}), "HTTP 200 with application/json"),
    (httpx.Response(404, html="<html>"), "HTTP 404 with text/html"),
    (httpx.Response(503, html="<html>"), "HTTP 503 with text/html"),
    (httpx.Response(308, headers={"location": "https://a/"}), "redirects to https://a/"),
    (httpx.Response(400, text="The plain HTTP request was sent to HTTPS port"), "The server requires https://"),
]


@pytest.mark.parametrize(("response", "code", "sentence"), OTHER_PORT)
def test_wrong_port_is_reported_without_a_retry(response: httpx.Response, code: int, sentence: str) -> None:
    for ask in (lambda m: m.endpoints.read("/v1/kv/a"), lambda m: m.endpoints.write("PUT", "/v1/kv/a")):
        members = Members(lambda request: response)
        with pytest.raises(CallError, match=sentence) as error:
            ask(members)
        assert (exit_code(error.value), len(members.seen)) == (code, 1)


@pytest.mark.parametrize(("response", "sentence"), NO_MEMBER)
def test_non_member_server_is_reported_and_the_write_outcome_is_unknown(
    response: httpx.Response, sentence: str
) -> None:
    """Rule 8: what stands before a member, and hides its answer, may have passed the write on."""
    members = Members(lambda request: response)
    with pytest.raises(CallError, match=f"http://a did not respond like an Oarlock member.*{sentence}") as error:
        members.endpoints.write("PUT", "/v1/kv/a")
    assert (exit_code(error.value), members.seen) == (UNKNOWN, ["PUT a"])


def test_https_url_for_a_plaintext_member_is_reported() -> None:
    """Asked of a real socket: how a failed handshake looks is the libraries' affair."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def respond() -> None:
            connection, _ = server.accept()
            with connection:
                connection.recv(1000)
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

        thread = threading.Thread(target=respond)
        thread.start()
        url = f"https://127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(WrongEndpoint, match=f"{url} cannot be reached.*This port does not use TLS; use http://"):
            CommandClient(url).read("/v1/kv/a")
        thread.join(20)


def test_http_url_for_a_tls_member_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(diagnostics, "speaks_tls", lambda url: url == "http://a")
    members = Members(breaks)
    with pytest.raises(WrongEndpoint, match=r"http://a did not respond: broken\. This port uses TLS; use https://"):
        members.endpoints.read("/v1/kv/a")
    assert members.seen == ["GET a"]


def test_wrong_port_after_an_unknown_outcome_leaves_the_outcome_unknown() -> None:
    """Rule 8."""
    responses = {"a": problem(504, "timeout", "unknown"), "b": OTHER_PORT[0][0]}
    members = Members(lambda request: responses[request.url.host])
    with pytest.raises(CallError, match="may have been applied") as error:
        members.endpoints.write("PUT", "/v1/kv/a", headers={"idempotency-key": "k"})
    assert exit_code(error.value) == UNKNOWN


def test_error_states_whether_the_write_may_have_been_applied() -> None:
    certain = call_error(problem(412, "precondition_failed", "not_applied"), write=True)
    assert (exit_code(certain), str(certain).endswith("Nothing was changed.")) == (FAILED, True)
    unknown = call_error(problem(504, "timeout", "unknown"), write=True)
    assert (exit_code(unknown), "may have been applied" in str(unknown)) == (UNKNOWN, True)
    strange = call_error(httpx.Response(502, text="<html>"), write=True)
    assert exit_code(strange) == UNKNOWN
    read = call_error(problem(504, "timeout", "not_applied"), write=False)
    assert "applied" not in str(read)


def test_endpoints_may_be_separated_by_commas() -> None:
    assert split_endpoints(["http://a/, http://b", "https://c"]) == ["http://a", "http://b", "https://c"]
    for wrong in (["a"], ["a:0"], ["a:b:2379"], ["http://"], ["http://a:port"], ["http://:2379"], [""], []):
        with pytest.raises(CallError) as error:
            split_endpoints(wrong)
        assert exit_code(error.value) == USAGE


@pytest.mark.parametrize(
    "saved",
    [
        b"secret",
        b"  secret\n",
        b"secret\r\n\r\n",
        b"\xef\xbb\xbfsecret\r\n",
    ],
)
def test_token_file_is_read_regardless_of_a_byte_order_mark_and_whitespace(saved: bytes, tmp_path: Path) -> None:
    path = tmp_path / "token"
    path.write_bytes(saved)
    assert read_token(path) == "secret"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_token_file_in_another_encoding_is_rejected_with_its_path_and_the_cause(encoding: str, tmp_path: Path) -> None:
    path = tmp_path / "token"
    path.write_text("secret\r\n", encoding)
    with pytest.raises(CallError, match=f"token file {path} .* is not UTF-8 .* UTF-16") as raised:
        read_token(path)
    assert "secret" not in str(raised.value)


def test_invalid_or_unreadable_token_file_is_rejected_with_its_path(tmp_path: Path) -> None:
    path = tmp_path / "token"
    for content in (b"", b" \n", b"\xef\xbb\xbf", b"two words", b"two\nlines", b"\xff", "schlüssel".encode()):
        path.write_bytes(content)
        with pytest.raises(CallError, match=f"token file {path}"):
            read_token(path)
    with pytest.raises(CallError, match="absent cannot be read: No such file"):
        read_token(tmp_path / "absent")
    with pytest.raises(CallError, match="cannot be read: Is a directory"):
        read_token(tmp_path)


def test_terminal_control_characters_are_escaped() -> None:
    assert printable("a\x1b[2Jb\nc\x7f\u202e") == "a\\x1b[2Jb\\nc\\x7f\\u202e"
    assert printable("grün ключ") == "grün ключ"
