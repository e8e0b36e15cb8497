"""Tests a cluster whose `spec.auth` was removed under an operator of release 0.7, which kept no record of it."""

import pytest
from tests.operator.controller.support import AuthSim, condition_text, erase_records
from tests.operator.fake.cluster import NAME, FakeKube

from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler
from oarlock_operator.k8s.client import KubeError


async def rolled_back(enabled: bool = True) -> tuple[AuthSim, Reconciler]:
    sim = AuthSim(1, enabled=enabled, userNamespaces=["team"])
    sim.add_user("web", read=["a/"])
    sim.add_user("jobs", "team", read=["b/"])
    operator = await sim.run(20)
    sim.edit(auth=None)
    erase_records(sim)
    await sim.run(3, operator)
    return sim, operator


@pytest.mark.parametrize("enabled", [True, False])
async def test_deleted_users_are_revoked_and_the_others_keep_their_tokens(enabled: bool) -> None:
    sim, operator = await rolled_back(enabled)
    web, jobs = (sim.secret(name)["token"] for name in ("web", "jobs"))
    del sim.objects[names.USER_KIND, "web"]
    await sim.run(1, operator)
    assert not sim.auth_state.authenticate(web)
    await sim.run(3, operator)
    await UnservedUsersReconciler(FakeKube(sim), "", sim.wall, 0.0).reconcile(woken=True)
    assert sim.auth_state.authenticate(jobs)
    assert sim.ready("jobs")[:2] == ("True", "TokenKept")

    sim.annotate(names.PAUSED_ANNOTATION, "true")
    del sim.objects[names.USER_KIND, "jobs"]
    await sim.run(3, operator)
    assert sim.auth_state.authenticate(jobs)
    await operator.close()
    sim.annotate(names.PAUSED_ANNOTATION, None)
    await sim.run(3)
    assert not sim.auth_state.authenticate(jobs)
    assert sim.auth_state.on == enabled


@pytest.mark.parametrize("request_name", ["evict", "apply"])
async def test_rejected_request_does_not_postpone_a_revocation(request_name, monkeypatch) -> None:
    sim = AuthSim(3)
    sim.add_user("web", read=["a/"])
    sim.add_user("jobs", read=["b/"])
    operator = await sim.run(30)
    web, jobs = (sim.secret(name)["token"] for name in ("web", "jobs"))
    send, rejected = getattr(FakeKube, request_name), []

    async def reject(kube, manifest, **options):
        if manifest["kind"] in ("Pod", "StatefulSet") and not options.get("dry_run"):
            rejected.append(manifest)
            raise KubeError(429, "Cannot evict pod as it would violate the pod's disruption budget.")
        return await send(kube, manifest, **options)

    monkeypatch.setattr(FakeKube, request_name, reject)
    sim.edit(image="a:2", auth=None)
    erase_records(sim)
    await sim.run(10, operator)
    assert rejected
    assert sim.auth_state.authenticate(web)
    del sim.objects[names.USER_KIND, "web"]
    await sim.run(2, operator)
    assert not sim.auth_state.authenticate(web)
    assert sim.auth_state.authenticate(jobs)


@pytest.mark.parametrize("collected", [True, False])
async def test_recreated_user_does_not_keep_the_token_of_its_predecessor(collected: bool) -> None:
    sim, operator = await rolled_back()
    token = sim.secret("web")["token"]
    sim.add_user("web", read=["a/"])
    if collected:
        del sim.objects["Secret", "web"]
    await sim.run(3, operator)
    assert not sim.auth_state.authenticate(token)
    assert sim.ready("web")[:2] == ("False", "AuthNotConfigured")


async def test_changed_permissions_are_reported_instead_of_applied() -> None:
    sim, operator = await rolled_back()
    tokens = dict(sim.auth_state.tokens)
    sim.edit_user("jobs", write=[""])
    await sim.run(3, operator)
    assert sim.auth_state.tokens == tokens
    assert sim.ready("jobs")[:2] == ("False", "AuthNotConfigured")


async def test_status_and_one_event_report_that_authentication_is_still_enabled() -> None:
    sim, operator = await rolled_back()
    for paused in ("true", None):
        sim.annotate(names.PAUSED_ANNOTATION, paused)
        await sim.run(2, operator)
        assert condition_text(sim, "Degraded").startswith("True AuthLeftEnabled")
    assert sim.progressing().reason == "Idle"
    assert [condition_text(sim, type_).split()[0] for type_ in ("Reconciling", "Stalled")] == ["False", "False"]
    (event,) = [item for item in sim.objects.values() if item.get("reason") == "AuthLeftEnabled"]
    assert "set spec.auth.enabled to false" in event["message"]
    for auth in ({"enabled": False}, None):
        sim.edit(auth=auth)
        await sim.run(4, operator)
        assert not sim.auth_state.on
        assert "authLeftEnabled" not in sim.objects[names.KIND, NAME]["status"]


async def test_authentication_that_was_enabled_by_hand_is_not_reported() -> None:
    sim = AuthSim(1, enabled=False)
    operator = await sim.run(14)
    sim.edit(auth=None)
    sim.auth_state.on = True
    sim.asked.clear()
    await sim.run(3, operator)
    assert condition_text(sim, "Degraded").startswith("False AllHealthy")
    assert ("list", names.USER_KIND, "") not in sim.asked
