"""Tests the credentials and the errors of Azure Blob Storage. test_every_store.py tests its operations."""

import asyncio
import base64
import json
import os
import subprocess
import sys
import time
from urllib.parse import parse_qs

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tests.azurite import server
from tests.azurite.server import sas_token
from tests.s3.proxy import proxying
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import free_ports

from oarlock.object_store import client_settings
from oarlock.object_store.azure_client import AUTHORITY, KEY, SAS_TOKEN, WORKLOAD_IDENTITY
from oarlock.object_store.bucket import PAGE_KEYS
from oarlock.object_store.interface import NoCredentials, ObjectExists, StoreError
from oarlock.object_store.urls import open_url

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def azurite(tmp_path_factory):
    root = tmp_path_factory.mktemp("azurite")
    tls = new_ca(root / "ca").issue("azurite", ["127.0.0.1"])
    with server.serving(root, free_ports(1)[0], "backups", tls=tls) as running:
        yield running, str(tls.authority)


@pytest.fixture
def opened(azurite, monkeypatch):
    running, ca_file = azurite
    monkeypatch.setenv("NO_PROXY", "*")
    return lambda path, variables: open_url(running.location(path), {"AZURE_CA_BUNDLE": ca_file, **variables})


async def test_the_documented_permissions_of_a_sas_token_are_enough(opened) -> None:
    reader, writer, deleter = (
        opened("backups/sas", {SAS_TOKEN: f"?{sas_token(permissions, 'backups')}\r\n"})
        for permissions in ("rl", "rwl", "rwdl")
    )
    await writer.create("name", b"data")
    with pytest.raises(StoreError, match="HTTP 403"):
        await reader.create("other", b"")
    with pytest.raises(StoreError, match="403"):
        await writer.delete("name")
    assert (await reader.names(), await reader.size("name")) == (["name"], 4)
    await deleter.delete("name")
    assert await reader.names() == []


@pytest.mark.parametrize(
    ("path", "seconds", "cause"), [("backups", -60, "HTTP 403"), ("typo", 600, "container does not")]
)
async def test_an_error_is_no_missing_object_and_reveals_no_token(opened, path, seconds, cause) -> None:
    token = sas_token("rwdl", path, seconds=seconds)
    store = opened(path, {SAS_TOKEN: token})
    for call in (store.size, store.delete, lambda name: store.replace(name, b""), lambda _: store.names()):
        with pytest.raises(StoreError, match=cause) as raised:
            await call("name")
        assert not any(text in str(raised.value) for text in ("sig=", parse_qs(token)["sig"][0], "RequestId"))


async def test_the_service_rejects_a_creation_that_has_lost_a_race(opened, monkeypatch) -> None:
    winner, loser = (opened("backups/race", {KEY: server.KEY}) for _ in range(2))

    async def size_before_the_winner_writes(name):
        monkeypatch.setattr(loser, "size", winner.size)
        await winner.create(name, b"first")

    monkeypatch.setattr(loser, "size", size_before_the_winner_writes)
    with pytest.raises(ObjectExists):
        await loser.create("name", b"second")
    assert await winner.size("name") == len(b"first")


async def test_a_workload_identity_exchanges_its_token(opened, tmp_path) -> None:
    """Microsoft Entra ID has no emulator, so the test issues the access token."""

    async def issue(request):
        form = await request.post()
        if (request.path, form["client_assertion"]) != ("/tenant/oauth2/v2.0/token", "from-kubernetes"):
            return web.Response(status=404)
        if form["client_id"] != "client":
            return web.json_response({"error_description": "AADSTS700213: No matching identity."}, status=401)
        now = int(time.time())
        claims = {"aud": "https://storage.azure.com", "iss": "https://sts.windows.net/tenant/"}
        parts = {"alg": "none"}, {**claims, "iat": now - 60, "nbf": now - 60, "exp": now + 3600}
        token = b"".join(base64.urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=") + b"." for part in parts)
        return web.json_response({"access_token": token.decode(), "expires_in": 3600})

    (file := tmp_path / "token").write_text("from-kubernetes")
    async with RawTestServer(issue) as issuer:
        variables = dict(zip(WORKLOAD_IDENTITY, ("client", "tenant", str(file)), strict=True))
        variables[AUTHORITY] = str(issuer.make_url("/"))  # The value from AKS ends in a slash too.
        store = opened("backups/identity", variables)
        await store.create("name", b"data")
        assert await store.names() == ["name"]
        for name, cause in zip(WORKLOAD_IDENTITY, ("AADSTS700213", "404", "token file"), strict=True):
            with pytest.raises(StoreError, match=cause):
                await opened("backups/identity", variables | {name: "wrong"}).size("name")


@pytest.mark.long
async def test_a_listing_has_any_number_of_pages(opened) -> None:
    store = opened("backups/pages", {KEY: server.KEY})
    for count in range(50, 5051, 50):
        await asyncio.gather(*(store.replace(f"{number}/name", b"") for number in range(count - 50, count)))
        if count in (PAGE_KEYS, 5050):
            assert len(await store.names()) == len(await store.directories()) == count


@pytest.mark.parametrize("missing", WORKLOAD_IDENTITY)
def test_incomplete_credentials_create_no_client(missing) -> None:
    variables = dict.fromkeys(WORKLOAD_IDENTITY, "value") | {missing: "", KEY: "\n"}
    with pytest.raises(NoCredentials, match=SAS_TOKEN):
        open_url("azure://account/backups?endpoint=http://127.0.0.1:1", variables)


@pytest.mark.parametrize("variable", [KEY, SAS_TOKEN])
@pytest.mark.parametrize(
    "value",
    [
        "AccountName=a;AccountKey=hunter2",
        "https://a/b?sv=1&sig=hunter2",
        "sv=hunter2",
        "hunter2\nb",
        "hunter2ü",
        "hunter2",
    ],
)
def test_a_malformed_credential_is_named_but_not_shown(variable, value) -> None:
    with pytest.raises(StoreError, match=variable) as raised:
        open_url("azure://account/backups?endpoint=http://127.0.0.1:1", {variable: value})
    assert "hunter2" not in str(raised.value)


def test_ambiguous_settings_are_rejected() -> None:
    url = "azure://account/backups?endpoint=http://127.0.0.1:1"
    with pytest.raises(StoreError, match="remove one"):
        open_url(url, {KEY: server.KEY, SAS_TOKEN: sas_token("r")})
    with pytest.raises(StoreError, match="without a container"):
        open_url(f"{url}/backups", {KEY: server.KEY})


async def test_an_error_page_that_repeats_the_url_reveals_no_token(monkeypatch) -> None:
    monkeypatch.setenv("NO_PROXY", "*")
    async with proxying("", lambda request: (403, "Blocked", request.raw_path)) as url:
        with pytest.raises(StoreError, match="/backups/name") as raised:
            await open_url(f"azure://account/backups?endpoint={url}", {SAS_TOKEN: "sv=1&sig=hunter2"}).size("name")
    assert "hunter2" not in str(raised.value)


async def test_other_variables_change_neither_the_identity_nor_the_endpoint(monkeypatch) -> None:
    requests = []
    async with proxying("", lambda request: requests.append(request) or (403, "AuthorizationFailure", "")) as url:
        other = {"AZURE_SKIP_SIGNATURE": "true", "AZURE_STORAGE_TOKEN": "other", "AZURE_STORAGE_ACCOUNT_NAME": "other"}
        other |= dict.fromkeys(("AZURE_STORAGE_ENDPOINT", "AZURE_MSI_ENDPOINT", "IDENTITY_ENDPOINT"), f"{url}/other")
        for name, value in {**other, KEY: server.KEY, "NO_PROXY": "*"}.items():
            monkeypatch.setenv(name, value)
        with pytest.raises(StoreError, match="AuthorizationFailure"):
            await open_url(f"azure://account/backups?endpoint={url}", os.environ).size("name")
    seen = [(request.path, request.headers["Authorization"].partition(":")[0]) for request in requests]
    assert seen == [("/backups/name", "SharedKey account")]


async def test_a_stalled_download_is_resumed(monkeypatch) -> None:
    monkeypatch.setattr(client_settings, "READ_TIMEOUT", "500ms")
    monkeypatch.setenv("NO_PROXY", "*")
    content, is_done, starts = b"0123456789", asyncio.Event(), []

    async def respond(request: web.BaseRequest) -> web.StreamResponse:
        starts.append(start := request.http_range.start)
        headers = {
            "content-range": f"bytes {start}-9/10",
            "etag": '"1"',
            "last-modified": "Fri, 01 Jan 2027 00:00:00 GMT",
        }
        response = web.StreamResponse(status=206, headers=headers)
        response.content_length = len(content) - start
        await response.prepare(request)
        await response.write(content[start : start + 5])
        if not start:
            await is_done.wait()
        return response

    async with RawTestServer(respond) as service, asyncio.timeout(30):
        store = open_url(f"azure://account/backups?endpoint=http://127.0.0.1:{service.port}", {KEY: server.KEY})
        try:
            assert b"".join([part async for part in store.read("name", len(content))]) == content
        finally:
            is_done.set()
    assert starts[-1] == 5


SLOW_DELIVERY = """
import asyncio, os, sys, threading, time
from oarlock.object_store.urls import open_url

class SlowShutdown:
    def __del__(self, sleep=time.sleep):
        sleep(1)

async def main():
    loop = asyncio.get_running_loop()
    deliver = loop._write_to_self
    loop._write_to_self = lambda: (deliver(), time.sleep(0.5))  # The thread loses its processor at the worst moment.
    print(await open_url(sys.argv[1], os.environ).size("absent"))

sys.modules["slow_shutdown"] = SlowShutdown()
asyncio.run(main())
"""


def test_a_program_can_exit_while_obstore_is_still_delivering_its_last_result(azurite) -> None:
    running, ca_file = azurite
    environment = {**os.environ, KEY: server.KEY, "AZURE_CA_BUNDLE": ca_file, "NO_PROXY": "*"}
    command = [sys.executable, "-c", SLOW_DELIVERY, running.location("backups")]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "None\n", "")
