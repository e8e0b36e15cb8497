"""A slow step ends early enough for the reconcile to write a true status. These tests run in virtual time."""

import asyncio
import contextlib
from collections.abc import Callable

import httpx
import pytest
from tests.operator.controller.recovery_support import ask, recovery_status
from tests.operator.controller.support import AuthSim
from tests.operator.fake.cluster import NAME
from tests.operator.fake.running_operator import RunningOperator
from tests.operator.planner.support import condition_of
from tests.support.virtual_time import run_in_virtual_time

from oarlock_operator import names
from oarlock_operator.admin_client import MemberError, _convert_transport_error
from oarlock_operator.k8s.client import REQUEST_TIMEOUT_SECONDS, KubeError
from oarlock_operator.state.timing import DEFAULT_TIMING

FOREVER_SECONDS = 3600.0
READ_TIMEOUT = _convert_transport_error(httpx.ReadTimeout(""))


def delay(sim: AuthSim, is_slow: Callable[[str, str], bool], seconds: float, error: Exception | None = None) -> None:
    """Delays the requests for whose verb and kind `is_slow` returns True, and then fails them with `error`."""

    async def before(verb: str, kind: str, name: str) -> None:
        await type(sim).before(sim, verb, kind, name)
        if is_slow(verb, kind):
            await asyncio.sleep(seconds)
            if error is not None:
                raise error

    sim.before = before


async def start(sim: AuthSim) -> RunningOperator:
    operator = RunningOperator(sim)
    await operator.run(20)
    assert condition_of(sim, "Progressing").reason == "Idle"
    return operator


async def wait_until(operator: RunningOperator, is_done: Callable[[], object]) -> None:
    """Also checks that the availability of the cluster is always known."""

    def check() -> object:
        assert condition_of(operator.sim, "Available").status != "Unknown"
        return is_done()

    await operator.expect_within(100, check)


def test_recovery_that_runs_out_of_time_is_reported_as_blocked_and_is_retried() -> None:
    sim = AuthSim(3)

    async def test() -> None:
        operator = await start(sim)
        sim.empty_disk(1)
        sim.empty_disk(2)
        await operator.run(10)
        delay(sim, lambda verb, _: verb == "/admin/freeze", DEFAULT_TIMING.change_seconds - 1)
        ask(sim)
        await wait_until(operator, lambda: condition_of(sim, "Progressing").reason == "RecoveryBlocked")
        assert "did not respond in time" in condition_of(sim, "Progressing").message
        assert condition_of(sim, "Available").reason == "QuorumLost"
        del sim.before
        await wait_until(operator, lambda: recovery_status(sim).get("outcome") == "Recovered")

    run_in_virtual_time(sim, test())


@pytest.mark.parametrize(
    ("slow", "activity"),
    [
        (("configure", "Member"), "Changing the membership"),
        (("apply", "StatefulSet"), "Writing StatefulSet/demo (spec.replicas)"),
    ],
)
def test_write_that_runs_out_of_time_is_named_in_the_status(slow: tuple[str, str], activity: str) -> None:
    sim = AuthSim(1)

    async def test() -> None:
        operator = await start(sim)
        delay(sim, lambda *request: request == slow, FOREVER_SECONDS)
        sim.scale(3)
        await wait_until(operator, lambda: condition_of(sim, "Progressing").reason == "ReconcileError")
        assert condition_of(sim, "Progressing").message.startswith(f"{activity} failed: it timed out. Check ")
        assert condition_of(sim, "Available").status == "True"

    run_in_virtual_time(sim, test())


def test_events_that_hang_do_not_prevent_the_status() -> None:
    sim = AuthSim(3)

    async def test() -> None:
        operator = await start(sim)
        delay(sim, lambda *request: request == ("create", "Event"), FOREVER_SECONDS)
        leader = sim.objects[names.KIND, NAME]["status"]["leader"]
        sim.down.add(leader)
        await wait_until(operator, lambda: sim.objects[names.KIND, NAME]["status"]["leader"] not in ("", leader))

    run_in_virtual_time(sim, test())


def test_slow_statuses_of_users_leave_time_for_the_action() -> None:
    sim = AuthSim(1)

    async def test() -> None:
        operator = await start(sim)
        delay(sim, lambda *request: request == ("apply", names.USER_KIND), REQUEST_TIMEOUT_SECONDS - 1)
        for number in range(20):
            sim.add_user(f"user-{number}", read=["a/"])
        await wait_until(operator, lambda: ("Secret", "user-0") in sim.objects)

    run_in_virtual_time(sim, test())


def test_revocation_that_hangs_does_not_replace_the_status() -> None:
    sim = AuthSim(1)
    sim.add_user("web", read=["a/"])

    async def test() -> None:
        operator = await start(sim)
        attempts = []

        def is_slow(verb: str, kind: str) -> bool:
            if (verb, kind) == ("apply", "Service"):
                raise KubeError(403, "denied by a policy")
            attempts.extend([verb] if verb == "revoke" else [])
            return verb == "revoke"

        delay(sim, is_slow, FOREVER_SECONDS)
        del sim.objects["Service", "demo"], sim.objects[names.USER_KIND, "web"]
        await operator.expect_within(40, lambda: attempts)
        await wait_until(operator, lambda: len(attempts) == 2)

    run_in_virtual_time(sim, test())


@pytest.mark.parametrize(
    ("failing", "error", "cause", "remedy"),
    [
        (("configure", "Member"), READ_TIMEOUT, "the member did not respond", "NetworkPolicies"),
        (("configure", "Member"), MemberError("no", "not_leader", 421), "the member rejected", "members' logs"),
        (("apply", "StatefulSet"), KubeError(0, "TimeoutError: "), "the API server did not respond", "can reach"),
        (("apply", "StatefulSet"), KubeError(403, "forbidden"), "the API server rejected", "permissions"),
        (("apply", "StatefulSet"), KeyError("spec"), "the operator hit an unexpected error", "Report"),
    ],
)
async def test_failure_message_has_a_cause_and_a_remedy(
    failing: tuple[str, str], error: Exception, cause: str, remedy: str
) -> None:
    sim = AuthSim(1)
    operator = await sim.run(15)
    delay(sim, lambda *request: request == failing, 0, error)
    sim.scale(3)
    with contextlib.suppress(KeyError):
        await sim.run(8, operator)
    message = condition_of(sim, "Progressing").message
    assert f" failed: {cause}" in message
    assert remedy in message
