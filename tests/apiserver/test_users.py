"""RaftUsers on a real API server: its schema takes what the operator writes, and its watch wakes the right loop."""

import asyncio
import random
from dataclasses import replace
from datetime import UTC, datetime

from tests.apiserver.conftest import Port
from tests.apiserver.support import Passes, cluster, raftuser, refused, until
from tests.operator.builders import NAME, configuration, member_status, world
from tests.operator.fake.auth import AuthState

from oarlock.tls.ca import issue, new_ca
from oarlock.wire.auth_models import AuthRequest, TokenModel, TokenRequest, TokensResponse
from oarlock_operator import names
from oarlock_operator.api.spec import Auth
from oarlock_operator.controller.auth import AuthReconciler
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.manager import watches
from oarlock_operator.manager.loops import Loops
from oarlock_operator.planner.actions import IDLE, ReconcileAuth
from oarlock_operator.planner.rules.auth import reconcile_auth


class Members:
    """They know what they were told."""

    def __init__(self) -> None:
        self.auth_state = AuthState(on=True)

    async def tokens(self, line: object) -> TokensResponse:
        return TokensResponse(tokens=list(self.auth_state.tokens.values()))

    async def issue(self, line: object, request: TokenRequest) -> None:
        rights = request.model_dump(exclude={"ttl_seconds", "replace"}, exclude_none=True)
        self.auth_state.tokens[request.name] = TokenModel.model_validate(rights)

    async def switch(self, line: object, request: AuthRequest) -> None:
        self.auth_state.tokens[request.name] = TokenModel(name=request.name, sha256=request.sha256 or "", admin=True)


async def test_raftuser_gets_a_secret_and_a_status(real: Port) -> None:
    members = Members()
    logins = AuthReconciler(real.kube, members, "", lambda: 0.0)  # type: ignore[arg-type]  # it has the calls
    statuses = {
        n: member_status(n, configuration(range(3)), 0, cluster_version=2, access_rights=True) for n in range(3)
    }
    healthy = world(statuses=statuses)
    diagnosis = diagnose(healthy)  # In another namespace, members with these URLs would be a copy.
    healthy = replace(healthy, cluster=replace(healthy.cluster.with_spec(auth=Auth()), namespace=real.namespace))

    async def passes() -> int:
        """Until nothing is left to do; how many steps it took."""
        for steps in range(10):
            now = replace(healthy, access=await logins.observe(healthy, diagnosis))
            await logins.write_statuses(now, datetime.now(UTC))
            decision = reconcile_auth(now, diagnosis, IDLE)
            if decision is None:
                return steps
            assert isinstance(decision, ReconcileAuth)
            await logins.perform(decision, now, diagnosis)
        raise AssertionError("it never ends")

    made = await real.kube.create(raftuser(real, read=["a/"]))
    assert await passes() == 3, "the administrator's Secret and token, and one step for both of the user's"
    secret = await real.kube.get("v1", "Secret", real.namespace, "web")
    assert secret is not None
    user = await real.kube.get(names.API_VERSION, names.USER_KIND, real.namespace, "web")
    assert user is not None
    (ready,) = user["status"]["conditions"]
    assert (ready["type"], ready["status"], ready["reason"]) == ("Ready", "True", "TokenIssued")
    assert user["metadata"]["generation"] == made["metadata"]["generation"], "a status is no news"

    assert await passes() == 0
    again = await real.kube.get(names.API_VERSION, names.USER_KIND, real.namespace, "web")
    assert again is not None
    assert again["metadata"]["resourceVersion"] == user["metadata"]["resourceVersion"], "a quiet user causes writes"

    await real.kube.replace({**secret, "data": {**secret["data"], "endpoint": ""}})
    assert await passes() == 1
    right = await real.kube.get("v1", "Secret", real.namespace, "web")
    assert right is not None
    assert right["data"] == secret["data"]

    # A different field manager owns this certificate, as after a restore. The user does not request one.
    name, now = names.certificate_prefix(made["metadata"]["uid"]) + "0" * 16, datetime.now(UTC)
    pair = issue(new_ca("users", now, 1), name, (), now, 1)
    await real.kube.replace(
        {**right, "stringData": {"tls.crt": pair.certificate.decode(), "tls.key": pair.key.decode()}}
    )
    assert await passes() == 1
    assert (await real.kube.get("v1", "Secret", real.namespace, "web") or {})["data"] == secret["data"]


async def test_schema_rejects_invalid_resources(real: Port) -> None:
    await refused(real.kube.create(raftuser(real, "9lives")), 422)
    await refused(real.kube.create(raftuser(real, "x" * 51)), 422)
    await refused(real.kube.create(raftuser(real, read=["a"] * 33)), 422)
    await refused(real.kube.create({**raftuser(real), "spec": {}}), 422)


async def test_a_user_wakes_the_loop_of_its_cluster(real: Port) -> None:
    found: dict[str, Passes] = {}
    loops = Loops(lambda _, name, __: found.setdefault(name, Passes()), monotonic=lambda: 0.0, rng=random.Random())
    watching = asyncio.create_task(watches.run_watches(loops, loops.stop, real.namespace))
    try:
        await real.kube.apply(cluster(real))
        await until(lambda: NAME in found and found[NAME].woken == 1)
        made = await real.kube.create(raftuser(real))
        await until(lambda: found[NAME].woken == 2)
        await real.kube.delete(made, unchanged=False)
        await until(lambda: found[NAME].woken == 3)
    finally:
        watching.cancel()
        await asyncio.wait({watching}, timeout=30)
