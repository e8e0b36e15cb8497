"""Tests which credentials a client sends to which server, and its errors for unusable files.

The servers here only record what they receive. tests/integration/client/test_rotation.py uses real members.
"""

import asyncio
import base64
import contextlib
import http.server
import json
import logging
import ssl
import threading
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.client_certificates import new_ca
from tests.support.mounted_secret import MountedSecret

from oarlock.base import credentials_directory
from oarlock.cli.connections import create_client, split_endpoints
from oarlock.cli.dev.ca import DevCa
from oarlock.cli.output import CommandError
from oarlock.client import AsyncClient, Client, Error
from oarlock.client.credentials import Credentials
from oarlock.client.diagnostics import trusted_context
from oarlock.tls import TlsError

TOKEN, NEXT_TOKEN = "web." + "sEcret" * 7 + "1", "web-2." + "sEcret" * 7 + "2"
URL = "https://member.invalid:2379"
Write = Callable[..., object]


class Server(http.server.ThreadingHTTPServer):
    """Records the Authorization header of each request, and whether the client presented a certificate."""

    def __init__(self, ca: DevCa | None, clients: DevCa) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.seen: list[tuple[str | None, bool]] = []
        self.status = 200
        self.url = f"{'https' if ca else 'http'}://127.0.0.1:{self.server_port}"
        if ca:
            files, context = ca.issue("server", ["127.0.0.1"]), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(files.certificate, files.key)
            context.load_verify_locations(clients.file)
            context.verify_mode = ssl.CERT_OPTIONAL
            self.socket = context.wrap_socket(self.socket, server_side=True)


class Handler(http.server.BaseHTTPRequestHandler):
    server: Server

    def do_PUT(self) -> None:
        has_certificate = isinstance(self.connection, ssl.SSLSocket) and bool(self.connection.getpeercert())
        self.server.seen.append((self.headers["authorization"], has_certificate))
        body = json.dumps({"revision": 1, "code": "unauthenticated", "outcome": "not_applied", "detail": "rejected"})
        self.send_response(self.server.status)
        self.send_header("oarlock-member", "m1")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *arguments: Any) -> None:
        pass


class World:
    """The default directory belongs to the cluster with the CA `own`. The system trusts only the CA `public`."""

    def __init__(self, root: Path, stack: contextlib.ExitStack) -> None:
        self.own, self.other, self.public, self.clients = (new_ca(root / name) for name in ("a", "b", "c", "d"))
        pair, self._stack = self.clients.issue("web", ["client.test"]), stack
        self.secret = MountedSecret(
            root / "mount", endpoint=URL, token=TOKEN, ca_crt=self.own.file, tls_crt=pair.certificate, tls_key=pair.key
        )

    def serve(self, ca: DevCa | None) -> Server:
        server = self._stack.enter_context(Server(ca, self.clients))
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self._stack.callback(server.shutdown)
        return server


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    with contextlib.ExitStack() as stack:
        made = World(tmp_path, stack)
        monkeypatch.setattr(credentials_directory, "DEFAULT_DIRECTORY", str(made.secret.path))
        monkeypatch.delenv("OARLOCK_CREDENTIALS")
        monkeypatch.setenv("SSL_CERT_FILE", str(made.public.file))
        yield made


@pytest.fixture(params=["sync", "async"])
def write(request: pytest.FixtureRequest) -> Write:
    def blocking(*urls: str, **options: Any) -> int:
        with Client(*urls, **options) as client:
            return client.put("k", "")

    async def awaiting(*urls: str, **options: Any) -> int:
        async with AsyncClient(*urls, **options) as client:
            return await client.put("k", "")

    return blocking if request.param == "sync" else lambda *urls, **options: asyncio.run(awaiting(*urls, **options))


def authorization(credentials: Credentials) -> str:
    return credentials.access.routes_to(httpx.URL(URL))[0].authorization


def test_default_directory_needs_no_argument(world: World, write: Write) -> None:
    for server in (world.serve(world.own), world.serve(None)):
        world.secret.update(endpoint=server.url)
        write()
        assert server.seen == [(f"Bearer {TOKEN}", server.url.startswith("https"))]


def test_unlisted_server_gets_the_credentials_if_the_directorys_ca_verifies_it(world: World, write: Write) -> None:
    server, bundle = world.serve(world.own), world.other.file.with_name("bundle.pem")
    bundle.write_bytes(world.other.file.read_bytes() + world.own.file.read_bytes().replace(b"\n", b"\r\n"))
    write(server.url)
    write(server.url, ca_file=str(bundle))  # A member's Pod has its own URL and a CA file in variables.
    assert server.seen == [(f"Bearer {TOKEN}", True)] * 2


@pytest.mark.parametrize("is_named", [False, True])
def test_foreign_server_is_reached_as_without_the_directory(world: World, write: Write, is_named: bool) -> None:
    options = {"credentials": world.secret.path} if is_named else {}
    bundle = world.other.file.with_name("bundle.pem")
    bundle.write_bytes(world.other.file.read_bytes() + world.own.file.read_bytes())
    for ca, ca_file in ((None, None), (world.public, None), (world.other, world.other.file), (world.other, bundle)):
        server = world.serve(ca)
        write(server.url, ca_file=ca_file and str(ca_file), **options)
        write(server.url, ca_file=ca_file and str(ca_file), token="mine", **options)
        assert server.seen == [(None, False), ("Bearer mine", False)]


def test_another_path_of_a_listed_proxy_is_foreign(world: World, write: Write) -> None:
    server = world.serve(None)
    world.secret.update(endpoint=f"{server.url}/blue")
    for path in ("/blue/", "/blue2", "/blue/green", ""):
        write(server.url + path)
    assert [header for header, _ in server.seen] == [f"Bearer {TOKEN}", None, None, None]


def test_arguments_and_variables_override_single_files(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    server = world.serve(world.other)
    world.secret.update(endpoint=server.url)
    monkeypatch.setenv("OARLOCK_CA_FILE", str(world.other.file))
    monkeypatch.setenv("OARLOCK_CLIENT_TOKEN", "variable")
    cases: list[dict[str, Any]] = [{}, {"token": "argument"}, {"token": "", "cert_file": ""}]
    for options in cases:
        with Client(**options) as client:
            client.put("k", "")
    assert server.seen == [("Bearer variable", True), ("Bearer argument", True), (None, False)]


def test_empty_name_selects_no_directory(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    assert Credentials().urls() == [URL]
    assert Credentials(directory="").urls() == ["http://127.0.0.1:2379"]
    monkeypatch.setenv("OARLOCK_CREDENTIALS", "")
    assert Credentials().urls() == ["http://127.0.0.1:2379"]


def test_default_directory_may_be_empty_at_first(world: World) -> None:
    world.secret.update(endpoint=None, token=None, ca_crt=None, tls_crt=None, tls_key=None)
    credentials = Credentials()
    assert credentials.urls() == ["http://127.0.0.1:2379"]
    world.secret.update(endpoint=URL, token=TOKEN)
    credentials.reload()
    assert (credentials.urls(), authorization(credentials)) == ([URL], f"Bearer {TOKEN}")


def test_broken_default_directory_does_not_stop_a_client_with_other_endpoints(world: World, write: Write) -> None:
    server = world.serve(world.public)
    world.secret.update(endpoint="x", token="", ca_crt="x", tls_key=None)
    write(server.url)
    server.status = 401
    with pytest.raises(Error, match="token is empty"):
        write(server.url)


@pytest.mark.parametrize(
    "layout", ["{0},{1}", "{0}\n{1}\n", "\ufeff{0}\r\n\r\n{1}/\r\n", "\n {0}, {1},\n\n", "{0}\r{1}\r", "{0}\n{1}\n{0}"]
)
def test_files_are_read_as_people_save_them(world: World, layout: str) -> None:
    urls, expected = [URL, "https://second.invalid"], Credentials().access.found.authorities
    ca = "\ufeff" + world.own.file.read_text().replace("\n", "\r\n")
    world.secret.update(endpoint=layout.format(*urls), token=f"\ufeff\r\n{TOKEN} \r\n\r\n", ca_crt=ca)
    credentials = Credentials()
    assert (credentials.urls(), authorization(credentials)) == (urls, f"Bearer {TOKEN}")
    assert credentials.access.found.authorities == expected


FAULTS = [
    ({"token": "\n"}, "token is empty"),
    ({"token": f"{TOKEN}\n{NEXT_TOKEN}"}, "token contains a space or a line break"),
    ({"token": f"{TOKEN}é"}, "token contains a character"),
    ({"token": "\0".join(TOKEN)}, "token is not UTF-8"),
    ({"endpoint": ""}, "endpoint is empty"),
    ({"endpoint": f"{URL}\n{TOKEN}"}, "line 2 of .*endpoint has something other than the URL"),
    ({"endpoint": "member:2379"}, "line 1 of .*endpoint"),
    ({"ca_crt": TOKEN}, "ca.crt does not contain a PEM certificate"),
    ({"ca_crt": "-----BEGIN CERTIFICATE-----\nMIIB"}, "ca.crt is incomplete"),
    ({"tls_key": None}, "tls.crt has no key; add .*tls.key"),
    ({"tls_crt": None}, "tls.key has no certificate; add .*tls.crt"),
    ({"tls_key": TOKEN}, "tls.key does not contain a PEM private key"),
]


@pytest.mark.parametrize(("changes", "message"), FAULTS)
def test_unusable_file_is_named_but_not_quoted(world: World, changes: dict[str, Any], message: str) -> None:
    world.secret.update(**changes)
    with pytest.raises((ValueError, TlsError), match=message) as raised:
        Client()
    assert str(world.secret.path) in str(raised.value)
    assert "sEcret" not in "".join(traceback.format_exception(raised.value))


def test_unreadable_file_and_foreign_key_are_named(world: World) -> None:
    world.secret.update(tls_key=world.clients.issue("other", ["client.test"]).key, token=None)
    with pytest.raises(TlsError, match=r"tls\.key does not belong to the certificate in .*tls\.crt"):
        Client()
    (world.secret.path / "token").mkdir()
    with pytest.raises(ValueError, match="token cannot be read: Is a directory"):
        Client()


def test_named_directory_must_have_credentials(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for name, message in (("absent", "No such file"), ("file", "Not a directory"), ("", "has none of the files")):
        with pytest.raises(ValueError, match=f"{tmp_path / name} .*{message}"):
            Client(URL, credentials=tmp_path / name)
    with pytest.raises(ValueError, match=r"^a token was given in place of the path of a credentials directory$"):
        Client(URL, credentials=TOKEN)


@pytest.mark.parametrize(
    "changes", [*(one for one, _ in FAULTS), {"token": NEXT_TOKEN[:20]}, dict.fromkeys(("token", "endpoint", "ca_crt"))]
)
def test_last_good_values_outlast_an_unusable_or_missing_file(world: World, changes: dict[str, Any]) -> None:
    credentials = Credentials()
    before = credentials.access
    world.secret.update(**changes)
    credentials.reload()
    assert credentials.access is before


def test_unusable_file_is_logged_once_and_does_not_hold_up_the_others(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    credentials = Credentials()
    world.secret.update(ca_crt="", token=NEXT_TOKEN)
    credentials.reload()
    credentials.reload()
    assert authorization(credentials) == f"Bearer {NEXT_TOKEN}"
    assert ["ca.crt does not contain" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize(("token", "expected"), [(None, ""), ("short", "Bearer short")])
def test_rejected_token_is_not_kept(world: World, token: str | None, expected: str) -> None:
    credentials = Credentials()
    world.secret.update(token=token)
    credentials.reload(was_rejected=True)
    assert authorization(credentials) == expected


def test_files_are_read_again_only_when_that_is_due(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.client.credentials.time.monotonic", lambda: now)
    now = 100.0
    credentials = Credentials()
    world.secret.update(token=NEXT_TOKEN)
    assert credentials.current().found.token == TOKEN
    now += 3
    assert credentials.current().found.token == NEXT_TOKEN


def test_rejection_is_retried_once_and_only_after_a_change(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.client.credentials.RELOAD_SECONDS", 3600)
    server = world.serve(None)
    server.status = 401
    world.secret.update(endpoint=server.url)
    with Client() as client:
        for token in (TOKEN, NEXT_TOKEN):
            world.secret.update(token=token)
            with pytest.raises(Error, match=f"The token was read from {world.secret.path}/token") as raised:
                client.put("k", "")
            assert (raised.value.code, raised.value.outcome) == ("unauthenticated", "not_applied")
    assert [header for header, _ in server.seen] == [f"Bearer {one}" for one in (TOKEN, TOKEN, NEXT_TOKEN)]


def test_rejection_explains_why_no_token_was_sent(world: World, write: Write) -> None:
    server = world.serve(None)
    server.status = 401
    with pytest.raises(Error, match=f"credentials in {world.secret.path} were not sent"):
        write(server.url)


@pytest.mark.slow
def test_wrong_ca_is_named_without_waiting_for_the_timeout(world: World, write: Write) -> None:
    server = world.serve(world.other)
    world.secret.update(endpoint=server.url)
    with pytest.raises(Error, match=f"CERTIFICATE_VERIFY_FAILED.*The CA was read from {world.secret.path}/ca.crt"):
        write(timeout=3600)
    assert server.seen == []


def test_ca_that_left_the_directory_is_no_longer_trusted(world: World) -> None:
    server = world.serve(world.own)
    world.secret.update(endpoint=server.url)
    with Client(timeout=0.2) as client:
        world.secret.update(ca_crt=world.other.file)
        client._credentials.reload()
        with pytest.raises(Error, match=r"CERTIFICATE_VERIFY_FAILED|timed out"):
            client.put("k", "")
    assert server.seen == []


def test_no_secret_is_logged_or_shown(world: World, write: Write, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    server = world.serve(world.own)
    with_password = server.url.replace("://", "://ann:sEcret%40@")
    world.secret.update(endpoint=with_password)
    server.status, shown = 401, []
    for urls in ((), (with_password,), (server.url,)):
        with pytest.raises(Error) as raised:
            write(*urls)
        shown += [*traceback.format_exception(raised.value), repr(raised.value)]
    basic = base64.b64encode(b"ann:sEcret@").decode()
    assert [header for header, _ in server.seen] == [f"Basic {basic}", f"Basic {basic}", f"Bearer {TOKEN}"]
    assert "httpcore.http11" in {record.name for record in caplog.records}
    text = caplog.text + "".join(shown) + repr(vars(Credentials().access))
    assert not [secret for secret in ("sEcret", basic, "PRIVATE KEY") if secret in text]


@pytest.mark.parametrize("url", ["http://ann:sEcret,sEcret@host", "http://ann:sEcret/sEcret@host", "ann:sEcret@host"])
def test_password_that_breaks_a_url_is_not_shown(url: str) -> None:
    with pytest.raises(ValueError, match="host' is not the URL of a member") as raised:
        Client(url)
    assert "sEcret" not in str(raised.value)


def test_peer_commands_trust_the_directory_and_the_system(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def trusted() -> list[DevCa]:
        found = []
        for ca, server in servers:
            with contextlib.suppress(httpx.ConnectError):
                httpx.put(server.url, verify=trusted_context(), trust_env=False)
                found.append(ca)
        return found

    servers = [(ca, world.serve(ca)) for ca in (world.own, world.other, world.public)]
    assert trusted() == [world.own, world.public]
    with monkeypatch.context() as patch:
        patch.setenv("OARLOCK_CA_FILE", str(world.other.file))
        assert trusted() == [world.other]
    world.secret.update(ca_crt="broken")
    assert trusted() == [world.public]
    assert {one for _, server in servers for one in server.seen} == {(None, False)}


def test_only_a_named_directory_makes_host_and_port_use_tls(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    assert split_endpoints(["a:1"]) == ["http://a:1"]
    monkeypatch.setenv("OARLOCK_CREDENTIALS", str(world.secret.path))
    assert split_endpoints(["a:1"]) == ["https://a:1"]


@pytest.mark.parametrize("name", ["OARLOCK_ENDPOINT", "oarlock_endpoints", "OARLOCK_CREDENTIALS_FILE"])
def test_misspelled_variable_does_not_lead_to_the_default_cluster(
    world: World, write: Write, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    server = world.serve(None)
    world.secret.update(endpoint=server.url)
    monkeypatch.setenv("OARLOCK_OF_THE_APPLICATION", "1")
    write()
    monkeypatch.setenv(name, URL)
    with pytest.raises(ValueError, match=f"{name} is not a setting"):
        write()
    with pytest.raises(CommandError, match=f"{name} is not a setting.*explicitly$"):
        create_client([], None)
    write(server.url)
    write(credentials=world.secret.path)
    assert len(server.seen) == 3
