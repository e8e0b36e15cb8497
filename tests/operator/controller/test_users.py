"""`spec.auth` and RaftUsers, as scenarios: a Secret first, then its token; whatever happens in between, and to both."""

import asyncio
import base64

import pytest
import structlog
from structlog.testing import capture_logs
from tests.operator.controller.support import ADMIN, AuthSim
from tests.operator.fake.cluster import NAME, Crash, OpenSim

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.auth import MAX_SECRET_READS, RETRY_SECONDS
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.manager.main import are_users_served
from oarlock_operator.manager.watches import UserEvents


async def test_admin_secret_is_created_before_authentication_is_enabled() -> None:
    sim = AuthSim()
    reconciler = await sim.run()
    assert [one for one in sim.writes + sim.calls if "client-admin" in one or "switch" in one] == [
        "create Secret/demo-client-admin",
        "switch on",
    ]
    assert sim.secret(ADMIN[1])["endpoint"] == "http://demo.default.svc:2379"
    found = sim.lets_in(ADMIN[1])
    assert found is not None
    assert found.admin
    assert sim.auth_state.on
    assert sim.progressing().reason == "Idle"
    sim.writes.clear()
    sim.calls.clear()
    await sim.run(10, reconciler)
    assert sim.writes + sim.calls == []


@pytest.mark.long
@pytest.mark.parametrize("after", range(1, 11))
async def test_token_issuance_completes_after_an_operator_crash(after: int) -> None:
    """After each of the steps that make an administrator's token, and a user's."""
    sim = AuthSim(1, enabled=False)
    await sim.run()
    sim.edit(auth={"enabled": True})
    sim.add_user("web", read=["a/"])
    sim.fail_after = after
    with pytest.raises(Crash):
        await sim.run(20)
    drawn = {name: sim.secret(name) for name in (ADMIN[1], "web") if ("Secret", name) in sim.objects}
    sim.now += 60
    await sim.run(20)
    assert sim.lets_in(ADMIN[1])
    assert sim.lets_in("web")
    assert {name: sim.secret(name) for name in drawn} == drawn, "a Secret is written once"
    assert len(sim.auth_state.tokens) == 2


async def test_deleted_secret_is_recreated_with_a_new_token() -> None:
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    before = {name: sim.secret(name)["token"] for name in (ADMIN[1], "web")}
    for name in before:
        del sim.objects[("Secret", name)]
        sim.managed.pop(("Secret", name, names.MANAGER), None)
    await sim.run(10, reconciler)
    for name, token in before.items():
        assert sim.lets_in(name)
        assert sim.auth_state.authenticate(token) is None, "the old one may be in the wrong hands"


async def test_overwritten_secret_is_repaired() -> None:
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    token = sim.secret("web")["token"]
    secret = sim.objects[("Secret", "web")]
    secret["data"]["endpoint"] = ""
    await sim.run(5, reconciler)
    assert sim.secret("web") == {
        "token": token,
        "endpoint": "http://demo.default.svc:2379",
        "username": "raftuser.default.web",
        "password": token,
    }
    secret = sim.objects[("Secret", "web")]
    secret["data"]["token"] = base64.b64encode(b"raftuser.default.web.guess").decode()
    await sim.run(5, reconciler)
    assert sim.lets_in("web")
    assert len(sim.secret("web")["token"]) > 40


async def test_secret_of_an_older_operator_gains_etcd_credentials_and_keeps_its_token() -> None:
    sim = AuthSim(1)
    sim.add_user("web", read=["a/"])
    await sim.run(14)
    complete = {name: sim.secret(name) for name in ("web", ADMIN[1])}
    for name in complete:
        del sim.objects["Secret", name]["data"]["username"], sim.objects["Secret", name]["data"]["password"]
    sim.calls.clear()
    await sim.run(40)
    assert {name: sim.secret(name) for name in complete} == complete
    assert sim.calls == []


async def test_editing_permissions_keeps_the_secret_and_its_token() -> None:
    sim = AuthSim(userNamespaces=["team"])
    sim.add_user("web", "team", read=["a/"], lock=["l/"])
    reconciler = await sim.run()
    secret, ready = sim.objects[("Secret", "web")], sim.ready("web")
    assert ready == ("True", "TokenIssued", "Secret web holds the endpoint and a token with the requested permissions.")
    assert secret["metadata"]["namespace"] == "team"
    assert secret["metadata"]["ownerReferences"][0]["uid"] == sim.objects[(names.USER_KIND, "web")]["metadata"]["uid"]
    token, changes = sim.secret("web")["token"], len(sim.calls)
    sim.edit_user("web", read=["b/", "a/"], lock=[], write=["c/"])
    await sim.run(5, reconciler)
    assert sim.calls[changes:] == ["issue raftuser.team.web"], "a token is replaced in one step: nobody is locked out"
    found = sim.auth_state.authenticate(token)
    assert found is not None
    assert (found.read, found.write, found.lock, found.admin) == (["b/", "a/"], ["c/"], [], False)
    assert sim.ready("web")[:2] == ("True", "TokenIssued")


async def test_token_is_revoked_when_its_user_is_deleted_or_no_longer_accepted() -> None:
    sim = AuthSim(userNamespaces=["team"])
    sim.add_user("web", "team", read=["a/"])
    sim.add_user("jobs", lock=["a/"])
    reconciler = await sim.run()
    assert {"raftuser.team.web", "raftuser.default.jobs"} < sim.auth_state.tokens.keys()
    del sim.objects[(names.USER_KIND, "jobs")]
    await sim.run(3, reconciler)
    assert "raftuser.default.jobs" not in sim.auth_state.tokens
    token = sim.secret("web")["token"]
    sim.edit(auth={"userNamespaces": []})
    await sim.run(5, reconciler)
    assert sim.auth_state.tokens.keys() == {names.ADMIN_TOKEN}
    status, reason, why = sim.ready("web")
    assert (status, reason) == ("False", "NotAccepted")
    assert "namespace team" in why
    assert "spec.auth.userNamespaces" in why
    sim.edit(auth={"userNamespaces": ["team"]})
    await sim.run(5, reconciler)
    assert sim.auth_state.authenticate(token)


async def test_users_of_other_namespaces_and_clusters_get_no_token() -> None:
    sim = AuthSim()
    sim.add_user("stranger", "team", write=[""])
    sim.add_user("neighbour", cluster="another", write=[""])
    await sim.run()
    assert sim.auth_state.tokens.keys() == {names.ADMIN_TOKEN}
    assert not {("Secret", "stranger"), ("Secret", "neighbour")} & sim.objects.keys()
    assert sim.ready("stranger")[:2] == ("False", "NotAccepted")
    assert "status" not in sim.objects[(names.USER_KIND, "neighbour")], "another operator may carry that one's cluster"


async def test_token_is_revoked_when_its_user_moves_to_another_cluster() -> None:
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    sim.edit_user("web", cluster={"name": "another"})
    await sim.run(3, reconciler)
    assert sim.auth_state.tokens.keys() == {names.ADMIN_TOKEN}


@pytest.mark.parametrize(("status", "why"), [(404, "are not served"), (403, "cannot be listed")])
async def test_users_that_cannot_be_listed_keep_their_tokens(status: int, why: str) -> None:
    """As after an upgrade of the image alone, before that of the CustomResourceDefinitions or of the rights."""
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    sim.refuses[("list", names.USER_KIND, "")] = status
    await sim.grows(reconciler)
    assert sim.lets_in("web")
    assert sim.progressing().reason == "UsersHidden"
    assert why in sim.progressing().message
    sim.refuses.clear()
    await sim.run(3, reconciler)
    assert sim.progressing().reason == "Idle"


@pytest.mark.parametrize("call", [("list", names.USER_KIND, ""), ("get", *ADMIN)])
async def test_cluster_is_still_reconciled_while_its_users_cannot_be_read(call: tuple[str, str, str]) -> None:
    """As an API server answers for a moment after its start: 429, storage is (re)initializing."""
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    sim.refuses[call] = 429
    await sim.grows(reconciler)
    assert sim.lets_in("web")


@pytest.mark.parametrize("name", ["web", ADMIN[1]])
async def test_foreign_secret_is_never_modified(name: str) -> None:
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    theirs: Manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": {"token": "eA=="}}
    sim.put(theirs)
    reconciler = await sim.run()
    assert sim.objects[("Secret", name)]["data"] == {"token": "eA=="}
    if name == "web":
        assert sim.ready("web")[:2] == ("False", "SecretTaken")
        assert sim.progressing().reason == "Idle"
    else:
        assert sim.auth_state.on
        assert sim.progressing().reason == "SecretTaken"
        assert sim.ready("web")[0] == "True", "one has nothing to do with the other"
    del sim.objects[("Secret", name)]
    await sim.run(5, reconciler)
    assert sim.lets_in(name)
    assert sim.progressing().reason == "Idle"


async def test_user_whose_secret_cannot_be_created_does_not_block_other_users() -> None:
    """A quota, or a namespace that is ending."""
    sim = AuthSim()
    for name in ("a", "b"):
        sim.add_user(name, read=["a/"])
    sim.refuses[("create", "Secret", "a")] = 403
    reconciler = await sim.run()
    assert sim.lets_in("b")
    assert sim.ready("a")[:2] == ("False", "TokenNotIssued")
    assert sim.progressing().reason == "Idle"
    tries = sim.asked.count(("create", "Secret", "a"))
    assert tries == 1
    sim.refuses.clear()
    sim.now += RETRY_SECONDS
    await sim.run(5, reconciler)
    assert sim.lets_in("a")


async def test_tokens_can_be_issued_before_authentication_is_enabled() -> None:
    sim = AuthSim(enabled=False)
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    assert not sim.auth_state.on
    assert sim.lets_in("web")
    assert "does not require tokens yet" in sim.ready("web")[2]
    sim.edit(auth={"enabled": True})
    await sim.run(5, reconciler)
    assert sim.auth_state.on
    sim.edit(auth={"enabled": False})
    await sim.run(5, reconciler)
    assert not sim.auth_state.on
    assert sim.lets_in("web")
    sim.edit(auth=None)
    sim.auth_state.on = True
    await sim.run(5, reconciler)
    assert sim.auth_state.on, "somebody else has turned them on, and the operator leaves them alone"


async def test_cluster_without_spec_auth_changes_no_token_and_reads_no_user() -> None:
    """As every cluster was before there was one."""
    sim = AuthSim(enabled=False)
    reconciler = await sim.run()
    sim.edit(auth=None)
    sim.asked.clear()
    sim.add_user("web", read=["a/"])
    await sim.run(5, reconciler)
    of_access = ("issue", "revoke", "switch")
    assert not [one for one in sim.asked if one[0] in of_access or one[1] == names.USER_KIND or one[2] == ADMIN[1]]


async def test_users_of_an_idle_cluster_are_listed_only_when_the_cluster_is_reread() -> None:
    sim = AuthSim()
    reconciler = await sim.run()
    sim.asked.clear()
    for _ in range(12):
        sim.now += 5
        await reconciler.reconcile(woken=False)
    assert sim.asked.count(("list", names.USER_KIND, "")) == sim.asked.count(("get", names.KIND, NAME)) <= 2


async def test_a_revocation_does_not_wait_for_a_pod_that_cannot_start() -> None:
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    for node in sim.node_names()[1:]:
        sim.objects[("Node", node)]["spec"]["unschedulable"] = True
    sim.edit(resources={"requests": {"cpu": "1000"}})
    sim.scale(5)
    await sim.run(10, reconciler)
    assert sim.progressing().reason != "Idle"
    del sim.objects[(names.USER_KIND, "web")]
    await sim.run(5, reconciler)
    assert sim.auth_state.tokens.keys() == {names.ADMIN_TOKEN}


async def test_tokens_of_a_paused_cluster_are_neither_issued_nor_revoked() -> None:
    sim = AuthSim()
    sim.add_user("web", read=["a/"])
    reconciler = await sim.run()
    sim.annotate(names.PAUSED_ANNOTATION, "true")
    del sim.objects[(names.USER_KIND, "web")]
    sim.add_user("jobs", read=["a/"])
    await sim.run(5, reconciler)
    assert "raftuser.default.web" in sim.auth_state.tokens
    assert ("Secret", "jobs") not in sim.objects


async def test_two_operators_agree_on_one_token() -> None:
    """One has not noticed yet that its Lease is gone."""
    sim = AuthSim(1)
    await sim.run(20)
    sim.now += 60
    both = [sim.reconciler("one"), sim.reconciler("two")]
    for one in both:
        one._lease = Alone()  # type: ignore[assignment]  # it has the same calls
        one._context.kube.operator_view.identity = ""  # type: ignore[attr-defined]  # it is a FakeKube
    for name in ("web", "jobs"):
        sim.add_user(name, read=["a/"])
    for _ in range(15):
        sim.settle()
        sim.now += 1
        await asyncio.gather(*(one.reconcile(woken=True) for one in both))
    assert sim.lets_in("web")
    assert sim.lets_in("jobs")
    assert sim.progressing().reason == "Idle"
    assert [one for one in sim.writes if one.startswith("create Secret/") and one.endswith(("web", "jobs"))] == [
        "create Secret/jobs",
        "create Secret/web",
    ]


class Alone:
    """Of an operator that believes it is."""

    held = True
    acquisitions = 1

    def set_common_metadata(self, common: object) -> None:
        """There is no Lease object to label."""

    async def ensure(self) -> bool:
        return True

    async def release(self) -> None:
        return


async def test_token_issuance_is_retried_after_a_lost_response() -> None:
    sim = AuthSim(1)
    reconciler = await sim.run()
    sim.add_user("web", read=["a/"])
    sim.watch.append(lambda what: setattr(sim, "lose_response", what == "create Secret/web"))
    await sim.run(10, reconciler)
    sim.now += RETRY_SECONDS
    await sim.run(5, reconciler)
    assert sim.lets_in("web")
    assert sim.ready("web")[0] == "True"


@pytest.mark.long
async def test_many_users_are_checked_in_limited_batches() -> None:
    sim = AuthSim(1)
    reconciler = await sim.run()
    users = [f"u{number:03}" for number in range(3 * MAX_SECRET_READS)]
    for name in users:
        sim.add_user(name, read=[f"{name}/"])
    most = 0
    for _ in range(2 * len(users) + 10):
        sim.asked.clear()
        await sim.run(1, reconciler)
        most = max(most, sum(verb == "get" and name in users for verb, _, name in sim.asked))
    assert all(sim.lets_in(name) for name in users)
    assert most <= 2 * MAX_SECRET_READS
    del sim.objects[("Secret", users[-1])]
    await sim.run(10, reconciler)
    assert sim.lets_in(users[-1])


def test_a_change_of_a_user_wakes_the_clusters_that_it_concerns() -> None:
    woken: list[tuple[str, str]] = []
    events = UserEvents(lambda *cluster: woken.append(cluster))

    def woken_by(generation: int, gone: bool = False, **cluster: str) -> list[tuple[str, str]]:
        woken.clear()
        meta = {"uid": "1", "namespace": "team", "name": "web", "generation": generation}
        events.handle_event({"metadata": meta, "spec": {"cluster": cluster}}, gone=gone)
        return list(woken)

    assert woken_by(1, name="a") == [("team", "a")]
    assert woken_by(1, name="a") == [], "its status was written"
    assert woken_by(2, name="a", namespace="x") == [("team", "a"), ("x", "a")]
    assert woken_by(2, name="a", namespace="x", gone=True) == [("x", "a")]
    assert woken_by(1, name="a") == [("team", "a")], "and what is gone is forgotten"


@pytest.mark.parametrize(
    ("statuses", "served"),
    [([True], True), ([False, False, True], True), ([False] * 5, False), ([KubeError(0, "away")], True)],
)
async def test_missing_raftuser_crd_is_logged_once_and_does_not_block_startup(
    statuses: list[bool | KubeError], served: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is not served is not watched: that watch would stay blind."""
    left, slept = iter(statuses), []

    class Server:
        async def served(self, plural: str) -> bool:
            assert plural == "raftusers"
            response = next(left)
            if isinstance(response, KubeError):
                raise response
            return response

    async def sleep(seconds: float) -> None:
        slept.append(seconds)

    monkeypatch.setattr("oarlock_operator.manager.main.asyncio.sleep", sleep)
    structlog.reset_defaults()  # another test may have wanted silence
    with capture_logs() as logged:
        assert await are_users_served(Server()) is served  # type: ignore[arg-type]  # it has the call
    assert next(left, None) is None
    assert sum(slept) <= 5
    assert [line["event"] for line in logged] == ["raftusers_not_watched"] * (not served)


@pytest.mark.long
async def test_user_secret_gets_the_https_endpoint_once_every_pod_serves_tls() -> None:
    sim = OpenSim(3, spec={"auth": {}})
    reconciler = await sim.run(60)

    def login() -> dict[str, str]:
        data = sim.objects[("Secret", names.client_admin(NAME))]["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    before = login()
    assert before["endpoint"] == "http://demo.default.svc:2379"
    assert "ca.crt" not in before
    sim.edit(tls={})
    await sim.run(200, reconciler)
    after = login()
    assert (after["endpoint"], after["token"]) == ("https://demo.default.svc:2379", before["token"])
    assert after["ca.crt"] == sim.objects[("ConfigMap", names.ca_config_map(NAME))]["data"]["ca.crt"]
    sim.edit(tls={"mode": "Off"})
    await sim.run(200, reconciler)
    assert login()["endpoint"] == before["endpoint"]
