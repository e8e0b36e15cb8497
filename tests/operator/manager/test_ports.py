"""The edges: the client of members, and the port for metrics and liveness."""

import json
import re
import socket
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import httpx
import pytest
import yaml
from prometheus_client import CollectorRegistry
from tests.operator.builders import member_status

import oarlock_operator
from oarlock.wire.admin_models import NotesRequest, TransferRequest
from oarlock_operator.admin_client import MemberClient, MemberError
from oarlock_operator.manager.health_server import serve
from oarlock_operator.manager.readiness import Readiness
from oarlock_operator.metrics import Metrics
from oarlock_operator.settings import Settings
from oarlock_operator.state.observed import Endpoint

INSTALL = Path(__file__).resolve().parents[3] / "manifests/install.yaml"


def members(handler: object) -> MemberClient:
    return MemberClient(httpx.AsyncClient(transport=httpx.MockTransport(handler)))  # type: ignore[arg-type]  # any callable


async def test_member_request_goes_to_the_pod_ip_with_the_bearer_token() -> None:
    asked: list[httpx.Request] = []

    def handler(request: httpx.Request) -> httpx.Response:
        asked.append(request)
        return httpx.Response(200, text=member_status(0, None, None).model_dump_json())

    found = await members(handler).status(Endpoint("10.0.0.7", "secret"))
    assert found.name == "demo-0"
    assert str(asked[0].url) == "http://10.0.0.7:2380/admin/status"
    assert asked[0].headers["authorization"] == "Bearer secret"
    await members(handler).status(Endpoint("fd00::7", "secret"))
    assert str(asked[1].url) == "http://[fd00::7]:2380/admin/status"


async def test_unset_fields_are_omitted_from_the_request() -> None:
    """An absent note leaves the member's own alone; null would erase it."""
    sent: list[bytes] = []

    def handler(request: httpx.Request) -> httpx.Response:
        sent.append(request.content)
        return httpx.Response(204)

    await members(handler).notes(Endpoint("10.0.0.7", "secret"), NotesRequest(volume_uid="v"))
    assert json.loads(sent[0]) == {"volume_uid": "v"}


async def test_member_error_keeps_the_detail_code_and_status_of_the_response() -> None:
    problem = {
        "title": "Not the leader",
        "status": 421,
        "detail": "demo-1 leads",
        "code": "not_leader",
        "retryable": True,
        "outcome": "not_applied",
        "leader": "demo-1",
    }
    request, client = (
        TransferRequest(target="demo-1-0123456789abcdef"),
        members(lambda _: httpx.Response(421, json=problem)),
    )
    with pytest.raises(MemberError, match="demo-1 leads") as refused:
        await client.transfer(Endpoint("10.0.0.7", "secret"), request)
    assert (refused.value.code, refused.value.status) == ("not_leader", 421)


@pytest.mark.parametrize("body", ["<html>", "{}", '{"state": "Dancing"}', "[" * 10_000, ""])
async def test_invalid_response_body_raises_member_error(body: str) -> None:
    with pytest.raises(MemberError):
        await members(lambda _: httpx.Response(200, text=body)).status(Endpoint("10.0.0.7", "secret"))
    with pytest.raises(MemberError, match="responded with HTTP 502"):
        await members(lambda _: httpx.Response(502, text=body)).status(Endpoint("10.0.0.7", "secret"))


async def test_connect_timeout_raises_member_error() -> None:
    def handler(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectTimeout("nobody")

    with pytest.raises(MemberError, match="ConnectTimeout: nobody"):
        await members(handler).status(Endpoint("10.0.0.7", "secret"))


def get(port: int, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.read().decode()


def test_port_serves_metrics_and_reports_liveness_failures() -> None:
    metrics, why = Metrics(CollectorRegistry()), [""]
    metrics.initialize_cluster("default", "demo")
    port, stop = serve("127.0.0.1", 0, metrics.registry, lambda: why[0], lambda: "")
    try:
        assert get(port, "/healthz") == (200, "ok\n")
        why[0] = "no pass finished for too long: default/demo"
        assert get(port, "/healthz") == (503, "no pass finished for too long: default/demo\n")
        status, body = get(port, "/metrics")
        assert status == 200
        labels = 'namespace="default",raft_cluster="demo"'
        for name in (
            f'oarlock_operator_reconciles_total{{cluster="demo",{labels},result="ok"}} 0.0',
            f'oarlock_operator_reconcile_failures_total{{cluster="demo",{labels}}} 0.0',
            f'oarlock_operator_reconcile_duration_seconds_count{{cluster="demo",{labels}}} 0.0',
            f'oarlock_operator_membership_changes_total{{cluster="demo",kind="promoted",{labels}}} 0.0',
        ):
            assert name in body
        assert get(port, "/other")[0] == 404
    finally:
        stop()


@pytest.mark.parametrize("ipv6", [True, False], ids=["as the host has it", "without IPv6"])
def test_the_operators_port_listens_on_every_address(monkeypatch: pytest.MonkeyPatch, ipv6: bool) -> None:
    if not ipv6:
        monkeypatch.setattr(socket, "has_ipv6", False)
    port, stop = serve(Settings().host, 0, CollectorRegistry(), lambda: "", lambda: "")
    try:
        for host in ("127.0.0.1", "[::1]") if socket.has_dualstack_ipv6() else ("127.0.0.1",):
            assert httpx.get(f"http://{host}:{port}/healthz", trust_env=False).text == "ok\n"
    finally:
        stop()


def test_readiness_and_liveness_are_reported_independently() -> None:
    (deployment,) = (m for m in yaml.safe_load_all(INSTALL.read_text()) if m["kind"] == "Deployment")
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    asked = {probe: container[f"{probe}Probe"]["httpGet"]["path"] for probe in ("liveness", "readiness")}
    why = ["", "raftclusters.oarlock.dev is not served"]
    port, stop = serve("127.0.0.1", 0, CollectorRegistry(), lambda: why[0], lambda: why[1])
    try:
        assert get(port, "/healthz") == get(port, asked["liveness"]) == (200, "ok\n")
        assert get(port, "/readyz") == get(port, asked["readiness"]) == (503, f"{why[1]}\n")
        why.reverse()
        assert get(port, "/healthz") == get(port, asked["liveness"]) == (503, f"{why[0]}\n")
        assert get(port, "/readyz") == get(port, asked["readiness"]) == (200, "ok\n")
    finally:
        stop()


def test_single_failure_among_successes_keeps_the_operator_ready() -> None:
    now = 0.0
    readiness = Readiness(lambda: now)
    assert "has not responded recently" in readiness.unready()
    readiness.record("raftclusters.oarlock.dev is not served")
    assert readiness.unready() == "raftclusters.oarlock.dev is not served"
    for now in range(0, 300, 10):  # every second request fails
        readiness.record("a time-out" if now % 20 else "")
        assert readiness.unready() == ""
    now += 20.0
    readiness.record("a time-out")
    assert readiness.unready() == "a time-out"
    readiness.record("")
    assert readiness.unready() == ""
    now += 60.0
    assert "has not responded recently" in readiness.unready(), "the event loop hangs, and nothing is noted any more"


def test_a_deleted_cluster_leaves_no_series_behind() -> None:
    metrics = Metrics(CollectorRegistry())

    def of(namespace: str, cluster: str) -> int:
        where = {"namespace": namespace, "cluster": cluster}
        series = (sample.labels for family in metrics.registry.collect() for sample in family.samples)
        return sum(where.items() <= labels.items() for labels in series)

    clusters = [("default", "demo"), ("default", "other"), ("other", "demo")]
    for one in clusters:
        metrics.initialize_cluster(*one)
        metrics.reconciles.labels(*one, "a result of its own").inc()
        metrics.duration.labels(*one).observe(1)
        metrics.seen.labels(*one).set(1)
        metrics.set_available(*one, False)
    before = of("default", "demo")
    assert before > 30
    metrics.forget("default", "demo")
    metrics.forget("default", "demo")
    assert [of(*one) for one in clusters] == [0, before, before]


def test_one_file_imports_kopf() -> None:
    """It supplies watches; everything else must be testable without it."""
    root = Path(oarlock_operator.__file__).parent
    importers = [
        str(f.relative_to(root))
        for f in root.rglob("*.py")
        if re.search(r"^\s*(import|from) kopf", f.read_text(), re.MULTILINE)
    ]
    assert importers == ["manager/watches.py"]
