"""Tests the playground of `oarlock dev` through its HTTP port. tests/console/test_playground.py tests its page."""

import contextlib
import json
import os
import re
import signal
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from tests.support.clean_stops import has_stopped_cleanly
from tests.support.dev_cluster import PATIENCE_SECONDS, DevCluster, dev_cluster, free_dev_port

pytestmark = pytest.mark.long

COUNTER = """
from oarlock import Machine, Value, command

class Counter(Machine):
    count: Value[int] = Value(0)

    @command
    def add(self) -> None:
        self.count.set(self.count.get() + 1)
"""


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster with one member, which the tests leave running."""
    with dev_cluster(tmp_path_factory.mktemp("single"), "--members", "1") as running:
        running.until(lambda: running.http.put("/v1/kv/ready").is_success)
        yield running


def wait_for_writes(dev: DevCluster) -> None:
    before = dev.state()["load"]["acknowledged"]
    dev.until(lambda: dev.state()["load"]["acknowledged"] > before + 2)


def test_console_url_is_printed_first_and_listens_on_loopback_only(single: DevCluster) -> None:
    assert single.output.split()[:3] == ["Web", "console:", f"{single.url}/console/"]
    assert single.http.get("/", follow_redirects=True).headers["content-type"].startswith("text/html")
    with pytest.raises(ConnectionRefusedError):  # A listener on all addresses would also accept this one.
        socket.create_connection(("127.0.0.2", single.http.base_url.port))


def test_cluster_resumes_on_another_host_but_keeps_its_peer_port_on_loopback(tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--members", "1", "--tls") as dev:
        dev.until(lambda: dev.http.put("/v1/kv/key", content="kept").is_success)
    with dev_cluster(tmp_path, "--members", "1", "--tls", "--host", "127.0.0.2") as dev:
        assert (dev.http.base_url.host, dev.http.get("/v1/kv/key").text) == ("127.0.0.2", "kept")
        for headers in ({"host": f"example.com:{dev.http.base_url.port}"}, {"origin": "http://example.com"}):
            assert dev.http.get("/playground", headers=headers).status_code == 403
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.2", dev.port + 1))


def test_members_have_no_controls(single: DevCluster) -> None:
    member = f"http://127.0.0.1:{single.port}"
    assert single.http.get(f"{member}/console/settings.json").json()["playground"] is False
    assert single.http.post(f"{member}/playground/members/m1/kill").status_code == 404


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://example.com"},
        {"origin": "null"},
        {"origin": "http://127.0.0.1:1"},
        {"sec-fetch-site": "cross-site"},
        {"sec-fetch-site": "same-site"},
        {"host": "example.com:PORT", "origin": "http://example.com:PORT", "sec-fetch-site": "same-origin"},
        {"host": "127.0.0.1.example.com:PORT"},
        {"host": "127.0.0.1:1"},
    ],
    ids=json.dumps,
)
def test_foreign_origins_and_hosts_are_rejected(single: DevCluster, headers: dict[str, str]) -> None:
    headers = {name: value.replace("PORT", str(single.http.base_url.port)) for name, value in headers.items()}
    requests = ["POST /playground/members/m1/kill", "POST /playground/load/start", "GET /playground"]
    for request in (*requests, "PUT /v1/kv/foreign", "GET /v1/kv/ready"):
        assert single.http.request(*request.split(), headers=headers).status_code == 403, request
    assert single.http.get("/console/", headers=headers).status_code == (403 if "host" in headers else 200)
    assert (single.processes(), single.state()["load"]["running"]) == ({"m1": "running"}, False)
    assert single.http.get("/v1/kv/foreign").status_code == 404


def test_bad_requests_change_nothing(single: DevCluster) -> None:
    for request, status, text in [
        ("GET /playground/members/m1/kill", 404, "open /console/"),
        ("POST /playground/members/m1/explode", 404, "open /console/"),
        ("POST /playground/members/m2/kill", 404, "choose one of m1"),
        ("POST /playground/members/m1/resume", 409, "m1 is not paused"),
        ("GET /admin/status", 404, "open /console/"),
    ]:
        response = single.http.request(*request.split())
        assert (response.status_code, text in response.json()["detail"]) == (status, True), request
    assert single.http.put("/v1/kv/large", content=bytes(1536 * 1024 + 1)).status_code == 413
    assert single.processes() == {"m1": "running"}


def test_requests_are_forwarded_unchanged(single: DevCluster) -> None:
    own = {"host": f"localhost:{single.http.base_url.port}", "origin": f"http://localhost:{single.http.base_url.port}"}
    target = {"target": b"/v1/kv/a/../b%3F%FF"}
    assert single.http.put("/", content=bytes(range(256)), headers=own, extensions=target).status_code == 201
    direct = single.http.get(f"http://127.0.0.1:{single.port}", extensions=target)
    forwarded = single.http.get("/", extensions=target)
    assert direct.content == forwarded.content == bytes(range(256))
    assert forwarded.headers["etag"] == direct.headers["etag"]
    assert single.http.head("/", extensions=target).headers["content-length"] == "256"
    assert single.http.put("/", headers={"if-none-match": "*"}, extensions=target).status_code == 412


def test_closing_a_forwarded_stream_closes_it_on_the_member(single: DevCluster) -> None:
    metrics = f"http://127.0.0.1:{single.port + 2}/metrics"
    with single.http.stream("GET", "/v1/watch", params={"prefix": ""}) as response:
        assert response.status_code == 200
        single.until(lambda: "\noarlock_watchers 1.0\n" in single.http.get(metrics).text)
    single.until(lambda: "\noarlock_watchers 0.0\n" in single.http.get(metrics).text)


def test_requests_and_load_survive_the_failure_of_any_member_with_tls(tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--tls") as dev:
        dev.http.post("/playground/load/start").raise_for_status()
        wait_for_writes(dev)
        killed = dev.leader()
        dev.act(killed, "kill")
        dev.leader(other_than=killed)
        wait_for_writes(dev)
        assert dev.processes()[killed] == "stopped"
        dev.act(killed, "restart")
        dev.wait_until_running()

        with dev.http.stream("GET", "/v1/watch", params={"prefix": "playground/"}) as watch:
            paused = watch.headers["oarlock-member"].rpartition("-")[0]
            lines = watch.iter_lines()
            next(lines)
            dev.act(paused, "pause")
            list(lines)  # The stream ends without an error, although the member keeps its connection open.
        assert not dev.http.get("/v1/status").headers["oarlock-member"].startswith(paused)
        wait_for_writes(dev)
        dev.act(paused, "resume")

        assert dev.http.post("/playground/load/stop").json()["load"]["running"] is False
        for name in dev.processes():
            dev.act(name, "kill")
        response = dev.http.put("/v1/kv/a")
        assert (response.status_code, response.json()["outcome"]) == (503, "not_applied")
        assert dev.http.get("/console/").status_code == 200


def test_playground_lends_no_credentials_and_requires_an_administrator(tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--members", "1") as dev:
        dev.until(lambda: dev.http.put("/v1/kv/a").is_success)
        admin = {"authorization": f"Bearer {dev.enable_authentication()}"}
        token = dev.http.post("/v1/tokens", json={"name": "reader", "read": [""]}, headers=admin).json()["token"]
        reader = {"authorization": f"Bearer {token}"}
        controls = [
            *(f"members/m1/{verb}" for verb in ("kill", "pause", "resume", "restart")),
            "load/start",
            "load/stop",
        ]
        for path in controls:
            assert [dev.http.post(f"/playground/{path}", headers=h).status_code for h in ({}, reader)] == [401, 403]

        dev.http.post("/playground/load/start", headers=admin).raise_for_status()
        wait_for_writes(dev)
        assert [dev.http.get("/v1/kv/a", headers=h).status_code for h in ({}, reader)] == [401, 200]
        assert [dev.http.put("/v1/kv/a", headers=h).status_code for h in ({}, reader)] == [401, 403]

        created = [dev.http.post("/v1/tokens", json={"name": n, "admin": True}, headers=admin) for n in ("on", "off")]
        signed_in, revoked = ({"authorization": f"Bearer {response.json()['token']}"} for response in created)
        for headers in (signed_in, revoked):
            dev.until(lambda h=headers: dev.http.get("/playground", headers=h).json()["may_control"])
        dev.http.delete("/v1/tokens/off", headers=admin).raise_for_status()
        assert dev.http.post("/playground/load/stop", headers=revoked).status_code == 401

        dev.http.post("/playground/members/m1/kill", headers=admin).raise_for_status()
        for headers in ({}, reader, revoked):  # No member can verify a token now.
            assert dev.http.post("/playground/members/m1/restart", headers=headers).status_code == 503
        dev.http.post("/playground/members/m1/restart", headers=signed_in).raise_for_status()
        wait_for_writes(dev)


def test_custom_state_machine_is_loaded_and_reloaded_while_paused(tmp_path: Path) -> None:
    (tmp_path / "counter.py").write_text(COUNTER)
    with dev_cluster(tmp_path, "--members", "1", "--machine", "counter.py:Counter", "--reload") as dev:
        assert dev.http.get("/console/settings.json").json()["machine"] == "Counter"
        assert "the command add" in dev.http.post("/playground/load/start").json()["workload"]
        wait_for_writes(dev)
        dev.act("m1", "pause")
        (tmp_path / "counter.py").write_text(COUNTER.replace("+ 1", "+ 2"))
        dev.until(lambda: "m1 restarted with the new code" in dev.output)
        wait_for_writes(dev)
        dev.act("m1", "restart")
        dev.until(lambda: "m1 restarted with pid" in dev.output)
        wait_for_writes(dev)

        (tmp_path / "counter.py").write_text("this is not Python")
        dev.until(lambda: "not reloaded" in dev.output)
        assert "fix it and save the file" in dev.http.post("/playground/members/m1/restart").json()["detail"]


def test_taken_port_is_avoided_and_a_paused_member_exits_if_dev_is_killed(tmp_path: Path) -> None:
    port = free_dev_port()
    with socket.create_server(("127.0.0.1", port + 9)), dev_cluster(tmp_path, "--members", "1", port=port) as dev:
        assert dev.http.base_url.port != port + 9
        pid = int(re.findall(r"m1  pid (\d+)", dev.output)[0])
        dev.act("m1", "pause")
        with pytest.raises(httpx.ReadTimeout):
            dev.http.get(f"http://127.0.0.1:{port}/v1/status", timeout=0.5)
        dev.process.kill()
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not has_stopped_cleanly(tmp_path / "data/m1"):
            if time.monotonic() > deadline:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
                pytest.fail("the paused member outlived `oarlock dev`")
            time.sleep(0.1)
