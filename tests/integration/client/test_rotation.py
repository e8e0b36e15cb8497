"""Changes a credentials directory while both clients and the `oarlock` command use real members. No call may fail."""

import asyncio
import contextlib
import re
import shutil
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.integration.support.commands import Shell
from tests.support import queue_machine
from tests.support.client_certificates import CertifyingMember, certifying_member, new_ca
from tests.support.mounted_secret import MountedSecret
from tests.support.process_cluster import ProcessCluster, cluster
from tests.support.waiting import async_wait_until

from oarlock.cli.connections import connect
from oarlock.client import AsyncClient, Cancellation, Client, Error

TTL = 9
RIGHTS = {"read": ["app/"], "write": ["app/"], "lock": ["app/"]}
HOW_TO_SUPPLY = "mount the RaftUser's Secret at /var/run/secrets/oarlock, or set OARLOCK_CREDENTIALS"
Progress = Callable[[], Awaitable[None]]


async def admin(running: ProcessCluster, method: str, path: str, **body: Any) -> str:
    """Returns the token in the response, if it has one."""
    url = f"{running.members[await running.leader()].peer_url}/admin/{path}"
    response = await running.http.request(method, url, json=body or None)
    assert response.is_success, response.text
    return (response.json().get("token") if response.content else "") or ""


@pytest.fixture(params=[0.05, 3600], ids=["periodically", "after a failure"])
def reload_seconds(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.client.credentials.RELOAD_SECONDS", request.param)


@contextlib.asynccontextmanager
async def load(secret: MountedSecret) -> AsyncIterator[Progress]:
    """Writes and watches with both clients, and yields a function that waits until both have made progress.

    Fails if any call has failed, or unless both watches have reported every write exactly once.
    """
    errors: list[Error] = []
    written: dict[str, list[int]] = {"sync": [], "async": []}
    watched: dict[str, list[int]] = {"sync": [], "async": []}
    stop_writing, stop_watching = Cancellation(), Cancellation()

    def write() -> None:
        while not stop_writing.canceled:
            try:
                written["sync"].append(blocking.put("app/load/sync", ""))
            except Error as error:
                errors.append(error)

    async def write_async() -> None:
        while not stop_writing.canceled:
            try:
                written["async"].append(await awaiting.put("app/load/async", ""))
            except Error as error:
                errors.append(error)

    def watch() -> None:
        for change in blocking.watch(prefix="app/load/", since=first, cancel=stop_watching):
            watched["sync"].append(change.revision)

    async def watch_async() -> None:
        async for change in awaiting.watch(prefix="app/load/", since=first, cancel=stop_watching):
            watched["async"].append(change.revision)

    async def progress() -> None:
        goals = [(found, len(found) + 10) for found in (*written.values(), *watched.values())]
        await async_wait_until(lambda: errors or all(len(found) >= goal for found, goal in goals))
        assert errors == []

    with Client(credentials=secret.path, timeout=60) as blocking:
        async with AsyncClient(credentials=secret.path, timeout=60) as awaiting, asyncio.TaskGroup() as tasks:
            first = await awaiting.put("app/start", "")
            writers = [tasks.create_task(one) for one in (asyncio.to_thread(write), write_async(), write_async())]
            for watcher in (asyncio.to_thread(watch), watch_async()):
                tasks.create_task(watcher)
            try:
                await progress()
                yield progress
                await progress()
                stop_writing.cancel()
                await asyncio.gather(*writers)
                expected = sorted(written["sync"] + written["async"])
                await async_wait_until(lambda: all(found[-1] >= expected[-1] for found in watched.values()))
            finally:
                stop_writing.cancel()
                stop_watching.cancel()
    assert (errors, watched) == ([], {"sync": expected, "async": expected})


async def test_token_rotation_disturbs_no_call_watch_lease_or_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("oarlock.client.credentials.RELOAD_SECONDS", 3600)  # Every client uses its token to the end.
    async with cluster(tmp_path, "a", "b", "c") as running:
        await admin(running, "POST", "access", enabled=True)
        urls = ",".join(member.client_url for member in running.members.values())
        token = await admin(running, "POST", "tokens", name="web-0", **RIGHTS)
        secret = MountedSecret(tmp_path / "mount", endpoint=urls, token=token)

        async def wait_for_lock() -> int:
            async with AsyncClient(credentials=secret.path) as client, client.lock("app/lock") as acquired:
                return acquired.token

        async with load(secret) as progress, AsyncClient(credentials=secret.path) as holder:
            with (
                Client(credentials=secret.path) as other,
                other.lease(TTL) as lease,
                other.election("app/e", "me", TTL),
            ):
                other.put("app/leased", "", lease=lease)
                async with holder.lock("app/lock", ttl=TTL) as lock:
                    waiter = asyncio.create_task(wait_for_lock())
                    await async_wait_until(lambda: len(other.list("app/lock/")) == 2)
                    position = min(item.revision for item in other.list("app/lock/") if item.revision > lock.token)
                    for number in (1, 2):
                        secret.update(token=await admin(running, "POST", "tokens", name=f"web-{number}", **RIGHTS))
                        await progress()
                        await admin(running, "DELETE", f"tokens/web-{number - 1}")
                        if number == 1:  # After the second rotation, the waiter gets the lock with a revoked token.
                            await asyncio.sleep(TTL / 2)  # Every lease is renewed in this time.
                assert await waiter == position
                assert other.get("app/leased")
                assert other.leader("app/e") == "me"
        assert running.complaints() == []
        assert [record.message for record in caplog.records if record.name == "oarlock.client"] == []


async def test_live_query_and_waiting_command_survive_a_rotation_but_not_a_revocation(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", options=["--machine", f"{queue_machine.__file__}:Jobs"]) as running:
        await admin(running, "POST", "access", enabled=True)
        token = await admin(running, "POST", "tokens", name="old", admin=True)
        secret = MountedSecret(tmp_path / "mount", endpoint=running.members["a"].client_url, token=token)
        async with (
            AsyncClient(credentials=secret.path) as reader,
            AsyncClient(credentials=secret.path) as worker,
            AsyncClient(credentials=secret.path) as producer,
        ):
            results = reader.watch_query(queue_machine.Jobs.workers)
            before = await anext(results)
            taking = asyncio.create_task(worker.waiting(60).do(queue_machine.Jobs.take, "w"))
            await asyncio.sleep(0.3)  # The command is now waiting on the member.
            secret.update(token=await admin(running, "POST", "tokens", name="new", admin=True))
            await admin(running, "DELETE", "tokens/old")
            await producer.do(queue_machine.Jobs.add, count=2)
            assert (await taking).number == 0
            assert await anext(results) != before
            await admin(running, "DELETE", "tokens/new")
            with pytest.raises(Error, match=f"The token was read from {secret.path}/token"):
                [result async for result in results]


@pytest.mark.parametrize("client_type", [Client, AsyncClient])
@pytest.mark.parametrize(("successor", "code"), [("web__2", None), ("other", "caller_changed")])
async def test_a_write_whose_response_is_lost_during_a_rotation_applies_once(
    tmp_path: Path, client_type: type, successor: str, code: str | None
) -> None:
    async with cluster(tmp_path, "a") as running:
        await admin(running, "POST", "access", enabled=True)
        old, new = [await admin(running, "POST", "tokens", name=name, **RIGHTS) for name in ("web", successor)]
        member = httpx.URL(running.members["a"].client_url)

        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            """Forwards one request. Rotates the token instead of returning the response to a put with the old one."""
            request = await reader.readuntil(b"\r\n\r\n")
            from_member, to_member = await asyncio.open_connection(member.host, member.port)
            to_member.write(re.sub(rb"(?i)\r\n(connection: .*\r\n)?\r\n", b"\r\nconnection: close\r\n\r\n", request))
            response = await from_member.read()
            if request.startswith(b"PUT") and old.encode() in request:
                secret.update(token=new)
            else:
                writer.write(response)
            to_member.close()
            writer.close()

        async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            secret = MountedSecret(tmp_path / "mount", endpoint=url, token=old)
            client, error = client_type(credentials=secret.path), None
            call = (lambda method, *args: method(*args)) if client_type is AsyncClient else asyncio.to_thread
            try:
                await call(client.put, "app/k", "")
            except Error as raised:
                error = raised
            assert (error and (error.code, error.outcome)) == (code and (code, "unknown"))
            assert (await call(client.get, "app/k")).version == 1
            await call(client.put, "app/k", "")
            await call(client.close)


async def restart(member: CertifyingMember, *options: str) -> None:
    assert await asyncio.to_thread(member.process.stop) == 0
    member.process.options = [*member.process.options, *options]
    member.process.start()
    await member.cluster.ready("a")


@pytest.mark.usefixtures("reload_seconds")
async def test_clients_follow_a_cluster_that_is_secured_and_changes_its_ca(tmp_path: Path) -> None:
    async with certifying_member(tmp_path, ca_option="") as member:
        secret = MountedSecret(tmp_path / "mount", endpoint=member.process.client_url)
        async with load(secret) as progress:
            secret.update(endpoint=member.url, ca_crt=member.own.authority)
            await progress()
            await restart(member, "--tls-client", "required")
            await progress()
            secret.update(token=await admin(member.cluster, "POST", "tokens", name="web", **RIGHTS))
            await member.switch_authentication(True)
            await progress()
            renewed = new_ca(tmp_path / "next").issue("a", ["127.0.0.1"])
            secret.update(ca_crt=member.own.authority.read_text() + renewed.authority.read_text())
            for source, target in zip(renewed, member.own, strict=True):
                shutil.copy(source, target)
            await restart(member)
            await progress()
            secret.update(ca_crt=renewed.authority)


@pytest.mark.usefixtures("reload_seconds")
async def test_clients_follow_a_new_client_certificate(tmp_path: Path) -> None:
    async with certifying_member(tmp_path) as member:
        await member.switch_authentication(True)
        for name in ("old", "new"):
            await member.admin("tokens", name=name, certificate=True, **RIGHTS)
        old, new = member.certificate("old"), member.certificate("new")
        secret = MountedSecret(tmp_path / "mount", endpoint=member.url, ca_crt=member.own.authority)
        secret.update(tls_crt=old.certificate, tls_key=old.key)
        async with load(secret):
            secret.update(tls_crt=new.certificate, tls_key=new.key)
            await admin(member.cluster, "DELETE", "tokens/old")


@contextlib.asynccontextmanager
async def secured(root: Path) -> AsyncIterator[tuple[CertifyingMember, MountedSecret]]:
    async with certifying_member(root, "--tls-client", "required", ca_option="") as member:
        token = await member.switch_authentication(True)
        yield member, MountedSecret(root / "mount", endpoint=member.url, ca_crt=member.own.authority, token=token)


async def test_errors_name_the_file_or_the_remedy(tmp_path: Path) -> None:
    async with secured(tmp_path) as (member, secret):
        plain, ca = member.process.client_url, str(member.own.authority)
        cases: list[tuple[dict[str, Any], dict[str, str], str]] = [
            ({}, {"OARLOCK_ENDPOINTS": plain}, f"use https://.*{HOW_TO_SUPPLY}"),
            ({}, {"OARLOCK_ENDPOINTS": member.url}, f"CERTIFICATE_VERIFY_FAILED.*{HOW_TO_SUPPLY}"),
            ({}, {"OARLOCK_ENDPOINTS": member.url, "OARLOCK_CA_FILE": ca}, f"a token is required.*{HOW_TO_SUPPLY}"),
            ({"token": "web.wrong"}, {}, f"The token was read from {secret.path}/token"),
            ({"token": None}, {}, f"There is no usable {secret.path}/token"),
            ({"ca_crt": member.clients.file}, {}, f"The CA was read from {secret.path}/ca.crt"),
            ({"endpoint": plain}, {}, f"use https://.*The URL is listed in {secret.path}/endpoint"),
        ]
        for changes, given, message in cases:
            secret.update(**changes)
            variables = given or {"OARLOCK_CREDENTIALS": str(secret.path)}
            with pytest.MonkeyPatch.context() as patch:
                for name, value in variables.items():
                    patch.setenv(name, value)
                started_at = time.monotonic()
                with Client(timeout=60) as client, pytest.raises(Error, match=message):
                    client.put("k", "v")
                with Client(timeout=60) as client, pytest.raises(Error, match=message):
                    next(client.watch("k"))
                assert time.monotonic() - started_at < 30
            for command in (("put", "k", "v"), ("lease", "list"), ("health",)):
                result = Shell(variables).run(*command)
                assert result.returncode != 0
                assert re.search(message, result.stderr.decode()), result


async def test_every_kind_of_command_needs_only_the_directory(tmp_path: Path) -> None:
    async with secured(tmp_path) as (member, secret):
        shell = Shell({"OARLOCK_CREDENTIALS": str(secret.path), "TMPDIR": str(tmp_path)})
        revision = shell.output("put", "app/k", "first").strip()
        for command in (
            ("put", "app/k", "second"),
            ("undo", "app/", "--revision", revision, "--yes"),
            ("history", "app/k"),
            ("list", "app/"),
            ("lease", "list"),
            ("lock", "l", "--", sys.executable, "-c", ""),
            ("token", "list"),
            ("snapshot", "save", tmp_path / "backup"),
            ("usage",),
            ("top", "--once"),
            ("health", "--wait", "60"),
        ):
            shell.output(*command)
        assert Shell({}).output("--credentials", secret.path, "get", "app/k").strip() == b"first"
        assert Shell({}).output("get", "app/k", "--credentials", secret.path).strip() == b"first"
        in_pod = {"OARLOCK_ENDPOINTS": f"https://localhost:{member.port}", "OARLOCK_CA_FILE": str(member.own.authority)}
        assert shell.having(**in_pod).output("get", "app/k").strip() == b"first"
        missing = shell.run("get", "app/k", "--credentials", tmp_path / "absent")
        assert f"{tmp_path}/absent cannot be read".encode() in missing.stderr


async def test_running_commands_follow_a_rotation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.client.credentials.RELOAD_SECONDS", 3600)
    async with secured(tmp_path) as (member, secret):
        secret.update(token=await admin(member.cluster, "POST", "tokens", name="old", **RIGHTS))
        monkeypatch.setenv("OARLOCK_CREDENTIALS", str(secret.path))
        with contextlib.ExitStack() as stack:
            client, output = stack.enter_context(connect([], None)), tmp_path / "output"
            files = stack.enter_context(tempfile.TemporaryFile()), *[stack.enter_context(output.open("wb"))] * 2
            first = client.put("app/k", "before")
            stack.callback(Shell({}).start("watch", "app/k", "--from", str(first), files=files).kill)
            await async_wait_until(lambda: "before" in output.read_text(), output.read_text)
            secret.update(token=await admin(member.cluster, "POST", "tokens", name="new", **RIGHTS))
            await admin(member.cluster, "DELETE", "tokens/old")
            assert client.write("PUT", "/v1/kv/app/k", b"after").status_code == httpx.codes.OK
            await async_wait_until(lambda: "after" in output.read_text(), output.read_text)
