"""The member settings of a RaftCluster reach `oarlock serve`, and the operator's own timing respects them."""

from dataclasses import astuple, replace
from typing import Any

import httpx
import pytest
import typer
from tests.operator.builders import configuration, member, member_status, pod, world
from tests.operator.fake.cluster import NAME, OpenSim
from tests.operator.member_settings import extreme_settings

from oarlock.cli.serve.command import serve
from oarlock.wire.admin_models import Drain, State, TransferRequest
from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient
from oarlock_operator.api.spec import USAGE, Spec
from oarlock_operator.backups.recorded_spec import rebuild_spec, record_spec
from oarlock_operator.controller.deadline import AFTER_ACTION, TIMEOUT_SECONDS
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import Configure, StartDrain
from oarlock_operator.planner.drain import with_drain
from oarlock_operator.planner.rules.rolling_update import repair_pods
from oarlock_operator.resources.statefulset import build_template
from oarlock_operator.state.timing import (
    DEFAULT_DRAIN_SECONDS,
    Timing,
    describe_conflict,
    timing_of_pod,
    timing_of_spec,
)

SLOWEST = timing_of_spec(Spec.model_validate(extreme_settings("maximum")))


def parse_serve_options() -> dict[str, Any]:
    """Parses the environment as `oarlock serve` does, and returns each option's value by its variable."""
    app = typer.Typer()
    app.command()(serve)
    command = typer.main.get_command(app)
    context = command.make_context("serve", ["--data-dir=data", "--cluster-token-file=token"])
    return {option.envvar: context.params[option.name] for option in command.params if option.envvar}


@pytest.mark.parametrize("limit", ["minimum", "maximum"])
def test_every_setting_is_accepted_by_serve_and_survives_a_restore(limit: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    spec = Spec.model_validate(extreme_settings(limit))
    variables = spec.member_variables()
    assert list(variables) == [usage.variable for usage in USAGE.values() if usage.variable]
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    options = parse_serve_options()
    assert {name: str(options[name]).lower().removesuffix(".0") for name in variables} == variables
    assert Spec.model_validate(rebuild_spec(record_spec(spec))[0]) == spec


def test_operator_assumes_the_defaults_of_serve() -> None:
    defaults = parse_serve_options()
    variables = ("OARLOCK_ELECTION_TIMEOUT_MS", "OARLOCK_HEARTBEAT_MS", "OARLOCK_REQUEST_TIMEOUT_MS")
    assert astuple(Timing()) == tuple(defaults[name] for name in variables)
    assert defaults["OARLOCK_DRAIN_TIMEOUT_MS"] == 1000 * DEFAULT_DRAIN_SECONDS
    assert 3 * defaults["OARLOCK_HEARTBEAT_MS"] <= extreme_settings("minimum")["electionTimeoutMilliseconds"]
    assert all(usage.omit is defaults[usage.variable] for usage in USAGE.values() if usage.omit is not None)


def test_longest_timeouts_fit_into_a_reconcile() -> None:
    assert 3 * SLOWEST.read_seconds + SLOWEST.change_seconds < TIMEOUT_SECONDS - AFTER_ACTION


@pytest.mark.parametrize(("timing", "expected"), [(Timing(), [3, 20]), (SLOWEST, [5, 35])])
async def test_admin_calls_wait_for_the_slowest_member(timing: Timing, expected: list[int]) -> None:
    requests = []

    def respond(request: httpx.Request) -> httpx.Response:
        requests.append(request)
        return httpx.Response(200, json={"index": 1, "term": 1, "leader": member(1).id})

    endpoint = world(pods={2: {"timing": timing}}).endpoint(pod(0))
    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        await MemberClient(http).barrier(endpoint)
        await MemberClient(http).transfer(endpoint, TransferRequest(target=member(1).id))
    assert [request.extensions["timeout"]["read"] for request in requests] == expected
    assert float(requests[0].url.params["timeout_seconds"]) == expected[0]


def test_long_request_timeout_extends_the_shutdown() -> None:
    spec = build_template(world().cluster.with_spec(request_timeout_milliseconds=29_500), "image").body["spec"]
    assert spec["terminationGracePeriodSeconds"] == 55
    assert {"name": "OARLOCK_DRAIN_TIMEOUT_MS", "value": "33000"} in spec["containers"][0]["env"]


@pytest.mark.parametrize(("seconds", "expected"), [(69, StartDrain), (70, Configure)])
def test_long_request_timeout_extends_the_wait_for_a_drain(seconds: int, expected: type) -> None:
    state = world(
        statuses={2: member_status(2, configuration(range(3)), 0, drain=Drain.NONE)}, pods={2: {"timing": SLOWEST}}
    )
    removal = Configure(pod(0), (member(0), member(1)), (), "1.10", "scaling in")
    assert isinstance(with_drain(replace(state, draining_seconds=seconds), diagnose(state), removal), expected)


@pytest.mark.parametrize(("age", "is_repaired"), [(5.0, False), (21.0, True)])
def test_isolated_member_is_not_restarted_before_slower_members_can_vote(age: float, is_repaired: bool) -> None:
    isolated = member_status(1, configuration(range(3)), None, state=State.ISOLATED, leader_contact_age_seconds=age)
    state = world(leader=None, statuses={1: isolated}, pods={1: {"revision": "old"}, 2: {"timing": SLOWEST}})
    assert (repair_pods(state, diagnose(state)) is not None) is is_repaired


def test_conflict_is_found_in_both_directions() -> None:
    for first, second, conflicts in ((Timing(), Timing(5000, 500), False), (Timing(), Timing(5000, 501), True)):
        assert bool(describe_conflict(first, [second])) is bool(describe_conflict(second, [first])) is conflicts


@pytest.mark.long
async def test_large_timing_change_takes_two_steps() -> None:
    def timings() -> list[Timing]:
        return [timing_of_pod(manifest) for manifest, _ in sim.running()]

    sim = OpenSim(3)
    reconciler = await sim.run(40)
    sim.edit(electionTimeoutMilliseconds=10_000, heartbeatIntervalMilliseconds=1000)
    await sim.run(20, reconciler)
    assert timings() == [Timing()] * 3
    messages = {one["reason"]: one["message"] for one in sim.objects[names.KIND, NAME]["status"]["conditions"]}
    assert "to 10000 and spec.heartbeatIntervalMilliseconds to 100," in messages["TemplateRefused"]
    for heartbeat in (100, 1000):
        sim.edit(heartbeatIntervalMilliseconds=heartbeat)
        await sim.run(90, reconciler)
        assert timings() == [Timing(10_000, heartbeat)] * 3
