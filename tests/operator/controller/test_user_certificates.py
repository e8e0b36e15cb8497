"""Tests how the operator issues, renews and revokes the client certificates of RaftUsers."""

import base64
from typing import Any

import pytest
from tests.operator.controller.support import AuthSim, pods
from tests.operator.fake import tls, velero
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube

from oarlock.tls.ca import chain_expiry, common_name, issue, new_ca
from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler

CA, SECRET, USER = ("Secret", names.user_ca_secret(NAME)), ("Secret", "web"), (names.USER_KIND, "web")
TLS, DAY = {"userCertificates": True}, 86_400


def new_sim(replicas: int = 1, **spec: Any) -> AuthSim:
    sim = AuthSim(replicas)
    sim.edit(**{"tls": TLS, **spec})
    sim.add_user("web", read=["a/"], clientCertificate=True)
    return sim


async def issued() -> tuple[AuthSim, Reconciler, bytes]:
    sim = new_sim()
    operator = await sim.run(20)
    assert works(sim, certificate(sim))
    return sim, operator, certificate(sim)


def certificate(sim: AuthSim) -> bytes:
    return sim.secret("web")["tls.crt"].encode()


def works(sim: AuthSim, presented: bytes) -> bool:
    """Returns True if every member would verify the certificate and find its token."""
    expiries = [chain_expiry(presented, (tls.token_ca(sim, pod) or "").encode()) for pod, _ in sim.running()]
    assert expiries
    return all(until and until > sim.wall() for until in expiries) and common_name(presented) in sim.auth_state.tokens


async def test_new_cluster_writes_a_complete_secret_once_and_restarts_no_pod() -> None:
    sim = new_sim(3)
    operator = await sim.run(40)
    assert sim.ready("web")[:2] == ("True", "TokenIssued")
    assert works(sim, certificate(sim))
    assert [write for write in sim.writes if "Secret/web" in write or "Pod/" in write] == ["create Secret/web"]
    volumes = sim.objects["Pod", "demo-0"]["spec"]["volumes"]
    (mounted,) = [volume["secret"] for volume in volumes if volume.get("secret", {}).get("secretName") == CA[1]]
    assert [item["key"] for item in mounted["items"]] == ["user-ca.crt"]
    before = certificate(sim)
    sim.edit_user("web", read=["b/"])
    await sim.run(4, operator)
    assert sim.auth_state.tokens[common_name(before)].read == ["b/"]
    sim.writes.clear()
    sim.calls.clear()
    await sim.run(3, operator)
    assert sim.writes + sim.calls == []


async def test_certificates_work_beside_a_provided_certificate_and_client_ca() -> None:
    sim = new_sim(tls={**TLS, "secretName": "own", "clientCA": {"secretName": "own", "key": "clients"}})
    servers, clients = (new_ca(name, sim.wall(), 100) for name in ("servers", "clients"))
    pair = issue(servers, NAME, [f"*.{names.peers_service(NAME)}.{NAMESPACE}.svc"], sim.wall(), 90)
    files = {
        "tls.crt": pair.certificate,
        "tls.key": pair.key,
        "ca.crt": servers.certificate,
        "clients": clients.certificate,
    }
    data = {key: base64.b64encode(value).decode() for key, value in files.items()}
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own", "namespace": NAMESPACE}, "data": data})
    await sim.run(20)
    assert works(sim, certificate(sim))
    assert sim.secret("web")["ca.crt"].encode() == servers.certificate


@pytest.mark.parametrize("cause", ["field", "cluster field", "deleted Secret", "recreated user", "restored user"])
async def test_revoked_certificate_is_never_revived(cause: str) -> None:
    sim, operator, old = await issued()
    token = sim.secret("web")["token"]
    if cause.endswith("field"):
        sim.edit_user("web", clientCertificate=cause != "field")
        sim.edit(tls=TLS if cause == "field" else {})
        await sim.run(30, operator)
        assert common_name(old) not in sim.auth_state.tokens
        assert not sim.secret("web").keys() & {"tls.crt", "tls.key"}
        assert sim.auth_state.authenticate(token)
        sim.edit_user("web", clientCertificate=True)
        sim.edit(tls=TLS)
    elif cause == "restored user":
        del sim.objects[SECRET]["metadata"]["ownerReferences"]
    else:
        del sim.objects[SECRET]
    if cause.endswith("user"):
        sim.add_user("web", read=["a/"], clientCertificate=True)
    await sim.run(40, operator)
    assert works(sim, certificate(sim))
    assert not works(sim, old)


async def test_certificate_survives_unreadable_objects_and_a_restore_of_the_data() -> None:
    sim, operator, old = await issued()
    sim.auth_state.tokens.clear()
    sim.auth_state.on = False
    await sim.run(5, operator)
    assert works(sim, old)
    sim.refuses["get", *SECRET] = 500
    await sim.run(3, operator)
    sim.edit_user("web", read=5)
    await sim.run(3, operator)
    assert works(sim, old)


@pytest.mark.long
async def test_certificate_and_ca_are_renewed_without_a_gap() -> None:
    sim, operator, first = await issued()
    first_ca, started = sim.secret(CA[1])["tls.crt"], pods(sim)
    for _ in range(55):
        loaded = certificate(sim)
        sim.now += 21 * DAY
        for _ in range(4):
            await sim.run(1, operator)
            assert works(sim, loaded)
            assert works(sim, certificate(sim))
    assert common_name(certificate(sim)) == common_name(first)
    assert sim.secret(CA[1])["user-ca.crt"] == sim.secret(CA[1])["tls.crt"] != first_ca
    assert pods(sim) == started


async def test_expired_ca_is_replaced() -> None:
    sim, operator, _ = await issued()
    sim.now += 4 * 365 * DAY
    await sim.run(15, operator)
    assert works(sim, certificate(sim))


async def test_lost_ca_invalidates_nothing_and_renewal_waits_for_the_kubelet() -> None:
    sim, operator, old = await issued()
    sim.old_files.add("demo-0")
    del sim.objects[CA]
    sim.now += 61 * DAY
    sim.add_user("new", clientCertificate=True)
    await sim.run(10, operator)
    assert certificate(sim) == old
    assert [sim.ready(name)[1] for name in ("web", "new")] == ["TokenIssued", "CertificatePending"]
    sim.old_files.clear()
    await sim.run(4, operator)
    assert certificate(sim) != old
    assert works(sim, old)
    assert works(sim, certificate(sim))
    assert sim.ready("new")[1] == "TokenIssued"


async def test_emptied_ca_secret_withdraws_the_ca() -> None:
    sim, operator, old = await issued()
    sim.objects[CA]["data"] |= {"tls.key": "", "user-ca.crt": ""}
    await sim.run(5, operator)
    assert works(sim, certificate(sim))
    assert not works(sim, old)


async def test_copied_cluster_does_not_trust_the_ca_of_the_original(monkeypatch: pytest.MonkeyPatch) -> None:
    original = await velero.original(monkeypatch, 1, tls=TLS)
    copy = velero.restore(original, (names.KIND, "Secret"))
    await copy.run(15)
    data = copy.objects[CA]["data"]
    assert data["user-ca.crt"] == data["tls.crt"] != original.objects[CA]["data"]["tls.crt"]


async def test_copied_secret_loses_every_credential_of_the_original() -> None:
    sim, _, _ = await issued()
    before = sim.secret("web")
    sim.objects[SECRET]["metadata"] |= {"namespace": "copy", "ownerReferences": []}
    sim.add_user("web", "copy", "other", clientCertificate=True)
    await UnservedUsersReconciler(FakeKube(sim), "", sim.wall, 0.0).reconcile(woken=True)
    assert dict(before.items() & sim.secret("web").items()).keys() == {"ca.crt"}


@pytest.mark.parametrize(
    ("spec", "remedy"),
    [({"tls": {"mode": "Off"}}, "Enable TLS"), ({"tls": {}}, "Set spec.tls.userCertificates")],
)
async def test_unavailable_certificate_is_explained_and_the_token_works(spec: dict[str, Any], remedy: str) -> None:
    sim = new_sim(**spec)
    await sim.run(20)
    assert sim.ready("web")[:2] == ("False", "CertificateUnavailable")
    assert remedy in sim.ready("web")[2]
    assert sim.lets_in("web")


async def test_unrelated_secret_with_the_name_of_the_ca_restarts_no_pod() -> None:
    sim = new_sim(tls={})
    operator = await sim.run(20)
    started = pods(sim)
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": CA[1], "namespace": NAMESPACE}, "data": {}})
    sim.edit(tls=TLS)
    await sim.run(20, operator)
    assert (pods(sim), sim.secret(CA[1])) == (started, {})
    assert CA[1] in sim.ready("web")[2]


@pytest.mark.long
async def test_certificate_is_not_pending_after_the_rolling_update_has_failed() -> None:
    sim = new_sim(3, tls={})
    operator = await sim.run(40)
    sim.edit(tls=TLS, image="crash:1")
    for _ in range(12):
        sim.now += 60
        await sim.run(4, operator)
    assert sim.ready("web")[:2] == ("False", "CertificateUnavailable")
    assert "is stalled" in sim.ready("web")[2]
