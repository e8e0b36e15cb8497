"""A member starts without the framework, which is loaded for the first request that needs it."""

import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from tests.support.in_process_member import running_member

from oarlock.api.framework.lazy_app import LazyApp
from oarlock.api.http.asgi import App, Receive, Scope, Send, respond


@pytest.mark.slow
def test_startup_does_not_import_fastapi() -> None:
    """That would double its time."""
    program = "import sys, oarlock.cli.serve.command, oarlock.api.server; print('fastapi' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


@pytest.mark.slow
def test_key_value_store_imports_neither_state_machines_nor_rich_even_for_a_request() -> None:
    program = """
import sys
sys.modules["httpx._main"] = None  # as in `oarlock.cli.main`
import oarlock.cli.serve.command as serve
serve.configure(serve.LogFormat.CONSOLE, "info")
serve.watch_commands(serve.load_machine(None), None)
serve.suspend_frozen(serve.load_machine(None), "")
import oarlock.api.server, oarlock.api.client_routes, oarlock.api.admin.routes, oarlock.api.console.app
print(*{"oarlock.typed", "rich"} & sys.modules.keys())
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "\n"


async def test_operator_can_observe_a_new_leader_before_fastapi_is_loaded(tmp_path, monkeypatch) -> None:
    monkeypatch.delattr("oarlock.api.admin.routes.admin_app")
    async with running_member(tmp_path) as member:
        for path in ("/admin/status", "/admin/barrier", "/admin/barrier?timeout_seconds=3.0"):
            response = await member.peer.get(path)
            assert (response.status_code, response.headers["content-type"]) == (200, "application/json")
        for seconds, status in (("600", 200), ("601", 400), ("0", 400), ("nan", 400)):
            assert (await member.peer.get(f"/admin/barrier?timeout_seconds={seconds}")).status_code == status


async def test_app_is_loaded_once_and_a_failed_load_is_retried() -> None:
    loads = 0

    async def handle(scope: Scope, receive: Receive, send: Send) -> None:
        await respond(send, 200, [], b"here")

    def load() -> App:
        nonlocal loads
        loads += 1
        if loads == 1:
            raise OSError("no file to spare")
        return handle

    async with httpx.AsyncClient(transport=httpx.ASGITransport(LazyApp(load)), base_url="http://member") as client:  # type: ignore[arg-type]
        with pytest.raises(OSError, match="no file to spare"):
            await client.get("/")
        assert [(await client.get("/")).text for _ in range(2)] == ["here", "here"]
    assert loads == 2


async def test_survey_of_the_endpoints_loads_no_application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_member(tmp_path) as member:
        from_fastapi = await member.client.head("/v1/status")
        monkeypatch.delattr(LazyApp, "__call__")
        response = await member.client.get("/v1/status")
        assert response.headers.keys() == from_fastapi.headers.keys()
        assert response.json()["cluster_id"] == (await member.peer.get("/admin/status")).json()["cluster_id"]
