"""RaftUsers without a cluster, and RaftUsers and client Secrets that a backup tool or GitOps has created again."""

import contextlib
import copy
from typing import Any

import pytest
from structlog.testing import capture_logs
from tests.operator.controller.support import ADMIN, AuthSim
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import auth
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler
from oarlock_operator.resources.client_secrets import build_detach_patch
from oarlock_operator.status import user_status

USER, SECRET = (names.USER_KIND, "web"), ("Secret", "web")


async def with_user() -> tuple[AuthSim, Reconciler]:
    sim = AuthSim(1)
    sim.add_user("web", read=["a/"])
    operator = await sim.run(14)
    assert sim.ready("web")[0] == "True"
    return sim, operator


async def waiting_pass(sim: AuthSim, namespace: str = "") -> None:
    """One pass of a newly started operator."""
    await UnservedUsersReconciler(FakeKube(sim), namespace, sim.wall, 0.0).reconcile(woken=True)


def exported(live: Manifest) -> Manifest:
    """Returns an object as Velero restores it."""
    found = copy.deepcopy({key: value for key, value in live.items() if key != "status"})
    for key in ("uid", "resourceVersion", "ownerReferences"):
        found["metadata"].pop(key, None)
    assert not found["metadata"].get("finalizers"), "a finalizer would block deletion without an operator"
    return found


async def test_a_user_is_not_ready_while_its_cluster_is_gone() -> None:
    sim, _ = await with_user()
    sim.writes.clear()
    await waiting_pass(sim)
    assert sim.writes == []
    sim.delete_cluster()
    await waiting_pass(sim)
    assert sim.ready("web")[:2] == ("False", "ClusterNotFound")
    sim.make_cluster(1, {"auth": {}})
    await waiting_pass(sim)
    assert sim.ready("web")[:2] == ("False", "TokenPending")
    await sim.run(12)
    await waiting_pass(sim)
    assert sim.ready("web")[:2] == ("True", "TokenIssued")


async def test_a_user_is_not_ready_if_its_cluster_was_replaced_while_no_operator_ran() -> None:
    sim, _ = await with_user()
    sim.delete_cluster()
    sim.make_cluster(1, {"auth": {}})
    await waiting_pass(sim)
    assert sim.ready("web")[:2] == ("False", "TokenPending")


async def test_user_without_a_usable_cluster_reports_the_reason() -> None:
    sim = AuthSim(1, enabled=False)
    await sim.run(14)
    sim.edit(auth=None)
    sim.add_user("misspelt", cluster="dmeo")
    sim.add_user("early")
    sim.add_user("remote", "team")
    await waiting_pass(sim, "team")
    assert sim.ready("remote")[:2] == ("Unknown", "ClusterNotWatched")
    await waiting_pass(sim)
    assert sim.ready("misspelt")[:2] == ("False", "ClusterNotFound")
    assert sim.ready("early")[:2] == ("False", "AuthNotConfigured")
    sim.writes.clear()
    await waiting_pass(sim)
    assert sim.writes == []


@pytest.mark.parametrize("with_data", [True, False])
@pytest.mark.parametrize("with_secrets", [True, False])
async def test_restored_users_keep_their_tokens_if_their_secrets_were_restored(
    with_secrets: bool, with_data: bool
) -> None:
    old, _ = await with_user()
    tokens = {name: old.secret(name)["token"] for name in ("web", ADMIN[1])}
    saved = [exported(old.objects.pop(key)) for key in (USER, SECRET, ADMIN)]
    old.delete_cluster()
    sim = old if with_data else AuthSim(1)
    if with_data:
        sim.make_cluster(1, {"auth": {}})
    for one in saved if with_secrets else saved[:1]:
        sim.put(one)
    await waiting_pass(sim)
    await sim.run(16)
    assert sim.ready("web")[:2] == ("True", "TokenIssued")
    for name, token in tokens.items():
        assert sim.lets_in(name)
        assert (sim.secret(name)["token"] == token) == bool(sim.auth_state.authenticate(token)) == with_secrets
        assert sim.objects["Secret", name]["metadata"]["ownerReferences"]


async def test_a_secret_that_is_restored_before_its_user_keeps_its_token() -> None:
    sim, operator = await with_user()
    user, secret = exported(sim.objects.pop(USER)), exported(sim.objects.pop(SECRET))
    token = (sim.put(secret) and sim.secret("web"))["token"]
    await sim.run(3, operator)
    assert not sim.lets_in("web")
    sim.put(user)
    await sim.run(4, operator)
    assert sim.auth_state.authenticate(token)


async def test_secrets_from_another_namespace_get_new_tokens() -> None:
    old, _ = await with_user()
    sim = AuthSim(1)
    sim.add_user("web", read=["a/"])
    tokens = {"web": f"{names.user_tokens('prod', 'web')[0]}.{'x' * 43}", ADMIN[1]: old.secret(ADMIN[1])["token"]}
    for name, token in tokens.items():
        live = old.objects["Secret", name]
        sim.put(exported(live) | {"data": build_detach_patch(live, ("prod", NAME), token)["data"]})
    await sim.run(14)
    assert sim.ready("web")[:2] == ("True", "TokenIssued")
    for name, token in tokens.items():
        assert sim.lets_in(name)
        assert not sim.auth_state.authenticate(token)
        assert sim.secret(name)["endpoint"] == names.endpoint(NAME, NAMESPACE)


async def test_user_named_like_a_cluster_secret_is_not_advised_to_delete_it() -> None:
    sim, operator = await with_user()
    sim.add_user(ADMIN[1], write=[""])
    await sim.run(4, operator)
    _, reason, message = sim.ready(ADMIN[1])
    assert reason == "SecretTaken"
    assert "delete" not in message.lower()


async def test_a_user_does_not_take_a_restored_secret_of_the_cluster() -> None:
    sim, operator = await with_user()
    sim.put(exported(sim.objects.pop(ADMIN)))
    before = sim.secret(ADMIN[1])
    sim.add_user(ADMIN[1], write=[""])
    await waiting_pass(sim)
    await sim.run(4, operator)
    assert (sim.ready(ADMIN[1])[1], sim.secret(ADMIN[1])) == ("SecretTaken", before)


@pytest.mark.parametrize(("module", "function"), [(auth, "TokenRequest"), (user_status, "report_ready")])
async def test_an_unexpected_exception_appears_in_the_status_of_its_user(
    monkeypatch: pytest.MonkeyPatch, module: object, function: str
) -> None:
    def bug(*_: Any, **__: Any) -> None:
        raise ValueError("a bug")

    sim, operator = await with_user()
    monkeypatch.setattr(module, function, bug)
    sim.edit_user("web", read=["b/"])
    with capture_logs():  # rendering a traceback takes seconds
        with contextlib.suppress(ValueError):  # the loop logs it and retries
            await sim.run(1, operator)
        await sim.run(2, operator)
    assert sim.ready("web")[:2] == ("False", "TokenNotIssued")
    assert "ValueError: a bug" in sim.ready("web")[2]
    assert sim.progressing().reason == "Idle"


async def test_tokens_that_cannot_be_read_appear_in_the_status_of_the_cluster() -> None:
    sim, operator = await with_user()
    sim.refuses["get", *ADMIN] = 403
    await sim.run(12, operator)
    assert sim.progressing().reason == "ReconcileError"
    sim.refuses.clear()
    await sim.run(1, operator)
    assert sim.progressing().reason == "Idle"
