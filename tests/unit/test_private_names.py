"""Oarlock relies on undocumented names of uvicorn, kubernetes, httpx and Python. These tests fail if one disappears.

Most of these changes would raise no error: an override would never be called, or an assignment would have no effect.
Run this file before you raise the upper bound of one of these packages in pyproject.toml.
"""

import ast
import asyncio
import gzip
import importlib.util
import inspect
import json
import subprocess
import sys
import tomllib
from pathlib import Path

import httpx
import pytest
import uvicorn
from packaging.requirements import Requirement
from uvicorn.protocols.http.flow_control import FlowControl
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle
from uvicorn.server import ServerState

from oarlock.api.transport.http1.connection import BoundedProtocol
from oarlock.api.transport.http1.server import EmbeddedConfig, PortServer
from oarlock.client.http_requests import HEADERS, build_request, with_body
from oarlock_operator.k8s import kubeconfig

ROOT = Path(__file__).parents[2]

PARSER_CALLBACKS = "on_body on_header on_headers_complete on_message_begin on_message_complete on_url"
OVERRIDDEN = {
    BoundedProtocol: "_start_asgi_task connection_lost connection_made data_received eof_received on_body "
    "on_header on_headers_complete on_message_begin on_message_complete on_response_complete pause_writing "
    "resume_writing send_400_response shutdown",
    PortServer: "capture_signals main_loop shutdown startup",
    EmbeddedConfig: "configure_logging",
}
ATTRIBUTES = {
    HttpToolsProtocol: "connections cycle expect_100_continue flow headers loop parser pipeline scheme scope "
    "server server_state transport url",
    RequestResponseCycle: "body chunked_encoding default_headers disconnected expected_content_length flow keep_alive "
    "message_event more_body on_response response_complete response_started scope transport waiting_for_100_continue",
    FlowControl: "read_paused resume_reading write_paused",
    ServerState: "connections default_headers tasks total_requests",
    uvicorn.Server: "config lifespan server_state servers should_exit started",
    uvicorn.Config: "app http_protocol_class",
}


def attributes(source: str, context: type[ast.expr_context]) -> set[str]:
    """Returns the attribute names that the source reads (`ast.Load`) or assigns (`ast.Store`)."""
    nodes = ast.walk(ast.parse(source))
    return {node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, context)}


def pairs(names: dict[type, str]) -> list[object]:
    return [pytest.param(cls, name, id=f"{cls.__name__}.{name}") for cls in names for name in names[cls].split()]


@pytest.mark.slow
def test_names_imported_from_uvicorn_exist() -> None:
    imported = [
        (node.module, alias.name)
        for path in (ROOT / "node").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and node.module and node.module.split(".")[0] == "uvicorn"
        for alias in node.names
    ]
    assert ("uvicorn.protocols.http.httptools_impl", "STATUS_LINE") in imported
    assert [(module, name) for module, name in imported if not hasattr(importlib.import_module(module), name)] == []


@pytest.mark.parametrize("cls", OVERRIDDEN)
def test_list_of_overridden_methods_matches_the_class(cls: type) -> None:
    """A name that is only in the list has disappeared from uvicorn. A name that is only in the class is new."""
    methods = {name for name, value in vars(cls).items() if inspect.isfunction(value) and name != "__init__"}
    assert {name for name in methods if hasattr(cls.__base__, name)} == set(OVERRIDDEN[cls].split())


@pytest.mark.parametrize(("cls", "name"), pairs(OVERRIDDEN))
def test_overridden_method_is_still_called_with_the_same_parameters(cls: type, name: str) -> None:
    ours, theirs = getattr(cls, name), getattr(cls.__base__, name)
    assert list(inspect.signature(ours).parameters) == list(inspect.signature(theirs).parameters)
    assert inspect.iscoroutinefunction(ours) == inspect.iscoroutinefunction(theirs)
    if not hasattr(asyncio.Protocol, name) and name not in PARSER_CALLBACKS.split():
        caller = uvicorn.Server if name == "shutdown" else cls.__base__
        assert name in attributes(inspect.getsource(caller), ast.Load)


@pytest.mark.parametrize(("cls", "name"), pairs(ATTRIBUTES))
def test_attribute_of_uvicorn_exists(cls: type, name: str) -> None:
    assert hasattr(cls, name) or name in attributes(inspect.getsource(cls), ast.Store)


@pytest.mark.parametrize(
    ("name", "too_new"), [("httpx", "1.0.dev6"), ("httpx", "1.0"), ("uvicorn", "0.999"), ("kubernetes", "999")]
)
def test_untested_versions_are_excluded(name: str, too_new: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    dependencies = project["dependencies"] + project["optional-dependencies"]["operator"]
    (requirement,) = [one for one in map(Requirement, dependencies) if one.name == name]
    assert not requirement.specifier.contains(too_new, prereleases=True)


async def test_kubeconfig_loader_takes_credentials_from_its_private_user(tmp_path: Path) -> None:
    """The operator runs an exec plugin itself, and hands the result to the loader through `loader._user.value`."""
    version = "client.authentication.k8s.io/v1"
    credential = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "from-plugin"}})
    program = f"open({str(tmp_path / 'runs')!r}, 'a').write('x'); print({credential!r})"
    plugin = {"apiVersion": version, "command": sys.executable, "args": ["-c", program]}
    config = {
        "current-context": "context",
        "contexts": [{"name": "context", "context": {"cluster": "cluster", "user": "user"}}],
        "clusters": [{"name": "cluster", "cluster": {"server": "http://127.0.0.1:1"}}],
        "users": [{"name": "user", "user": {"exec": plugin}}],
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(config))
    configuration = kubeconfig.aio_client.Configuration()
    await kubeconfig._load_kubeconfig(str(tmp_path / "kubeconfig"), configuration)
    assert configuration.api_key["BearerToken"] == "Bearer from-plugin"
    assert (tmp_path / "runs").read_text() == "x"


def output_of(program: str) -> str:
    return subprocess.check_output([sys.executable, "-c", inspect.cleandoc(program)], text=True, timeout=60).strip()


def test_private_exit_hook_of_threading_runs_while_thread_pools_still_work() -> None:
    """An embedded member stops in this hook, and needs its thread pools to do so."""
    program = """
        import threading
        from concurrent.futures import ThreadPoolExecutor
        pool = ThreadPoolExecutor()
        threading._register_atexit(lambda: pool.submit(print, "stopped").result())
    """
    assert output_of(program) == "stopped"


@pytest.mark.slow
def test_httpx_works_without_its_private_command_line_module() -> None:
    """The `oarlock` command blocks `httpx._main`, so that it starts without the slow imports of that module."""
    assert importlib.util.find_spec("httpx._main") is not None
    program = """
        import sys
        sys.modules["httpx._main"] = None
        import httpx
        client = httpx.Client(transport=httpx.MockTransport(lambda request: httpx.Response(204)))
        print(client.get("http://127.0.0.1").status_code, *{"click", "pygments", "rich"} & sys.modules.keys())
    """
    assert output_of(program) == "204"


@pytest.mark.parametrize("origin", ["http://m1", "https://M1.example:443", "http://[::1]:2379/a.b", "http://ü.example"])
@pytest.mark.parametrize(
    "path",
    ["", "/v1/kv/a%2Fb.c~", "/v1/kv?prefix=a+b%FF&after=a/../b", "/v1/kv?", "/v1/../a", "/v1/a/", "/v1/é ?é", "/a#b"],
)
def test_the_client_builds_the_same_requests_as_httpx(origin: str, path: str) -> None:
    """The client sets a private attribute of `httpx.URL`."""
    for method, content in (("GET", b""), ("POST", b""), ("PUT", b"value"), ("DELETE", b"")):
        built = build_request(method, origin + path, {}, content, {})
        expected = httpx.Request(method, origin + path, headers=HEADERS, content=content)
        assert (built.url, built.url.raw_path, built.read()) == (expected.url, expected.url.raw_path, content)
        assert built.headers == expected.headers


@pytest.mark.parametrize("is_compressed", [False, True])
def test_the_client_completes_a_response_as_httpx_does(is_compressed: bool) -> None:
    """The client sets a private attribute of `httpx.Response`."""
    headers, body = ({"Content-Encoding": "gzip"}, gzip.compress(b"[1]")) if is_compressed else ({}, b"[1]")
    response = httpx.Response(200, headers=headers, stream=httpx.SyncByteStream())
    with_body(response, httpx.Request("GET", "http://m1"), [body[:1], body[1:]])
    assert (response.content, response.text, response.json(), response.url) == (b"[1]", "[1]", [1], "http://m1")
