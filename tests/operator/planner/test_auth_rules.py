"""The rule of access rights on worlds made by hand: each step, and each refusal."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest
from tests.operator.builders import NAME, NAMESPACE, NOW, UID, configuration, member_status, world

from oarlock.wire.auth_models import TokenModel
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.spec import Auth
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import IDLE, Decision, ReconcileAuth, TakeSnapshot, Wait
from oarlock_operator.planner.plan import plan
from oarlock_operator.resources.client_secrets import build_secret, hash_token, is_name_taken, is_up_to_date, token_in
from oarlock_operator.state.observed import ObservedState
from oarlock_operator.state.users import IssueToken, ObservedAuth, RevokeToken, SetAuth, User, WriteSecret, parse_user

ADMIN, WEB = "oarlock-operator." + 43 * "a", "raftuser.default.web." + 43 * "w"
CLUSTER = world().cluster


def raftuser(name: str = "web", namespace: str = NAMESPACE, **meta: Any) -> User:
    spec = {"cluster": {"name": NAME, "namespace": NAMESPACE}, "read": ["a/", "b/"]}
    return parse_user({"metadata": {"name": name, "namespace": namespace, "uid": "u", **meta}, "spec": spec})


def known(token: str, **rights: Any) -> TokenModel:
    return TokenModel(name=token.rpartition(".")[0], sha256=hash_token(token), **rights)


USER = raftuser()
ADMINS, USERS = build_secret(ObservedState(CLUSTER), None, ADMIN), build_secret(ObservedState(CLUSTER), USER, WEB)
THEIRS: Manifest = {"metadata": {"uid": "x", "resourceVersion": "1"}, "data": {}}


def seen(
    *tokens: TokenModel,
    users: tuple[User, ...] | None = (USER,),
    admin: Manifest | None = ADMINS,
    web: Manifest | None = USERS,
    **more: Any,
) -> ObservedAuth:
    found: Mapping[str, TokenModel] = {one.name: one for one in tokens}
    return ObservedAuth(found, users, admin, {USER.key: web}, **more)


ROOT, ISSUED = known(ADMIN, admin=True), known(WEB, read=["b/", "a/"])


def decide(access: ObservedAuth | None, auth: Auth | None = None, *, on: bool = True, **parts: Any) -> Decision:
    config, annotations = parts.pop("config", configuration(range(3))), parts.pop("annotations", {})
    statuses = {n: member_status(n, config, 0, access_rights=on) for n in range(3)}
    made = world(config=config, statuses=statuses, **parts)
    cluster = replace(made.cluster.with_spec(auth=auth or Auth()), annotations=annotations)
    made = replace(made, cluster=cluster, access=access, now=NOW)
    return plan(made, diagnose(made))


@pytest.mark.parametrize(
    ("access", "on", "step"),
    [
        (seen(admin=None), False, WriteSecret(None, None, "")),
        (seen(), False, SetAuth(on=True, sha256=hash_token(ADMIN))),
        (seen(ROOT), False, SetAuth(on=True, sha256=hash_token(ADMIN))),
        (seen(ISSUED), True, SetAuth(on=True, sha256=hash_token(ADMIN))),
        (seen(known(ADMIN + "b", admin=True)), True, SetAuth(on=True, sha256=hash_token(ADMIN))),
        (seen(known(ADMIN)), True, SetAuth(on=True, sha256=hash_token(ADMIN))),
        (seen(ROOT, web=None), True, WriteSecret(USER, None, "")),
        (seen(ROOT), True, IssueToken(USER, USER.token_name, hash_token(WEB))),
        (seen(ROOT, known(WEB, read=["a/"])), True, IssueToken(USER, USER.token_name, hash_token(WEB))),
        (
            seen(ROOT, known(WEB, read=["a/", "b/"], admin=True)),
            True,
            IssueToken(USER, USER.token_name, hash_token(WEB)),
        ),
        (
            seen(ROOT, known(WEB, read=["a/", "b/"], expires_at="2030-01-01T00:00:00Z")),
            True,
            IssueToken(USER, USER.token_name, hash_token(WEB)),
        ),
        (seen(ROOT, known(WEB + "x", read=["a/", "b/"])), True, IssueToken(USER, USER.token_name, hash_token(WEB))),
        (seen(ROOT, ISSUED, users=()), True, RevokeToken("raftuser.default.web")),
        (seen(ROOT, ISSUED, users=(raftuser(deletionTimestamp="now"),)), True, RevokeToken("raftuser.default.web")),
        (seen(ROOT, ISSUED, known("raftuser.team.x.y")), True, RevokeToken("raftuser.team.x")),
        (seen(ROOT, ISSUED, known("mine.x")), True, None),
        (seen(ROOT, ISSUED, known("raftuser.from.etcd.x", user=True), known("root.x", user=True)), True, None),
        (
            seen(ROOT, known(WEB, read=["a/", "b/"], roles=["more"])),
            True,
            IssueToken(USER, USER.token_name, hash_token(WEB)),
        ),
        (seen(ROOT, ISSUED), True, None),
        (seen(ROOT, web=THEIRS), True, None),
        (seen(ROOT, failures={USER.key: "no"}), True, None),
        (seen(ROOT, ISSUED, users=(), unread=frozenset({"raftuser.default.web"})), True, None),
    ],
)
def test_planner_chooses_the_next_authentication_step(access: ObservedAuth, on: bool, step: object) -> None:
    decision = decide(access, on=on)
    assert (decision.step if isinstance(decision, ReconcileAuth) else None) == step
    assert step is not None or decision == IDLE


@pytest.mark.parametrize(
    ("reason", "message", "access", "state"),
    [
        ("UsersHidden", "not served", seen(ROOT, ISSUED, users=None, hidden="RaftUsers are not served."), {}),
        (
            "SecretTaken",
            "kubectl delete -n default secret demo-client-admin",
            seen(ISSUED, admin=THEIRS),
            {"on": False},
        ),
    ],
)
def test_blocked_authentication_step_is_reported_and_does_not_block_snapshots(
    reason: str, message: str, access: ObservedAuth | None, state: dict[str, Any]
) -> None:
    decision = decide(access, **state)
    assert isinstance(decision, Wait)
    assert (decision.reason, decision.blocked) == (reason, True)
    assert message in decision.message
    asked = decide(access, annotations={names.SNAPSHOT_ANNOTATION: "now"}, **state)
    assert isinstance(asked, TakeSnapshot), "it holds up nothing else"
    assert asked.wait == decision


def test_disabled_authentication_is_switched_off_without_further_steps() -> None:
    off = Auth(enabled=False)
    decision = decide(seen(ROOT, ISSUED), off)
    assert isinstance(decision, ReconcileAuth)
    assert decision.step == SetAuth(on=False)
    assert decide(seen(ROOT, ISSUED), off, on=False) == IDLE
    assert decide(seen(ISSUED, admin=None), off, on=False) == IDLE, "nobody needs an administrator's token yet"


@pytest.mark.parametrize(
    "parts",
    [{"barrier": False}, {"is_bootstrapped": False}, {"config": configuration(range(3), min_voters=3)}],
    ids=["no leader", "not founded", "no writes yet"],
)
def test_no_authentication_step_is_planned_while_the_cluster_cannot_respond(parts: dict[str, Any]) -> None:
    assert not isinstance(decide(seen(), on=False, **parts), ReconcileAuth)


def test_removing_a_lost_member_takes_precedence_over_issuing_tokens() -> None:
    """A lost member is removed before a token is made."""
    lost = world(statuses={2: member_status(2, None, None, node_id=f"{NAME}-2-{7:016x}")})
    both: ObservedState = replace(lost, cluster=lost.cluster.with_spec(auth=Auth()), access=seen(admin=None))
    assert type(plan(both, diagnose(both))) is type(plan(lost, diagnose(lost)))


def test_token_is_read_only_from_the_matching_secret() -> None:
    assert token_in(ADMINS, None) == ADMIN
    assert token_in(ADMINS, USER) == "", "the token of another"
    assert token_in(build_secret(ObservedState(CLUSTER), USER, "raftuser.default.web.short"), USER) == ""
    assert USERS["metadata"]["ownerReferences"][0]["kind"] == names.USER_KIND
    assert ADMINS["metadata"]["ownerReferences"][0]["uid"] == UID


def test_secret_with_extra_labels_owners_and_keys_is_accepted() -> None:
    """It would be written again in each pass."""
    meta = USERS["metadata"]
    more = {**meta, "ownerReferences": [*meta["ownerReferences"], {"uid": "x"}], "labels": {**meta["labels"], "a": "b"}}
    assert is_up_to_date(
        ObservedState(CLUSTER), USER, {**USERS, "metadata": more, "data": {**USERS["data"], "theirs": ""}}
    )
    for owners in ([], [{"uid": "x"}]):
        other = {**USERS, "metadata": {**meta, "ownerReferences": owners}}
        assert not is_up_to_date(ObservedState(CLUSTER), USER, other)
        assert is_name_taken(CLUSTER, USER, other) is bool(owners), "what is nobody's any more is taken back"
