"""The operator's own certificates can be issued for every valid name, and OpenSSL accepts the names in them."""

import contextlib
import ssl
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from tests.operator.fake.cluster import FakeKube, OpenSim
from tests.operator.planner.support import FILES, world
from tests.support.x509_certificates import certificate

from oarlock.tls import TlsPem, build_credentials, client_context
from oarlock.tls.ca import issue, new_ca
from oarlock.tls.checks import Hosts, certificate_problems
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.spec import Spec
from oarlock_operator.controller import act
from oarlock_operator.planner.certificates import NAMED_PODS, MakeCa, WriteCertificate, list_hosts
from oarlock_operator.state.observed import read_key_pair


def handshake(pem: TlsPem, host: str) -> None:
    """Raises ssl.SSLError if a client that connects to `host` rejects the certificate."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(pem.authority).wrap_bio(down, up, server_hostname=host)
    server = build_credentials(FILES, pem).client_port.wrap_bio(up, down, server_side=True)
    for end in (client, server) * 2:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    client.do_handshake()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("namespace", "name"),
    [("a", "b"), ("payments-platform-production-eu-west-1", "coordination-store"), ("2" * 63, "n" * 52)],
    ids=["shortest", "over 64 with the prefix", "longest"],
)
async def test_every_name_of_a_cluster_verifies(namespace: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sim = OpenSim(3, spec={"tls": {"alternativeNames": ["FD00:0::1", "DB.Example.com"]}})
    seen, kube, written = await world(sim), FakeKube(sim), list[Manifest]()
    seen = replace(
        seen, cluster=replace(seen.cluster, name=name, namespace=namespace), now=datetime.now(UTC).timestamp()
    )

    async def create(manifest: Manifest) -> None:
        written.append(manifest)

    monkeypatch.setattr(kube, "create", create)
    await act.perform_child_step(MakeCa(None, ""), seen, kube)
    ca = read_key_pair(written[0])
    assert ca is not None
    await act.perform_child_step(
        WriteCertificate(None, None, ca, list_hosts(seen.cluster), ca.certificate, {}), seen, kube
    )
    pair = read_key_pair(written[1])
    assert pair is not None
    pods = [f"{name}-{ordinal}.{name}-peers" for ordinal in (0, NAMED_PODS - 1)]
    domains = ["", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.cluster.local"]
    for host in (*(one + domain for one in (name, *pods) for domain in domains), "::1", "fd00::1", "db.example.com"):
        handshake(TlsPem(*pair, ca.certificate), host)


def test_the_certificate_names_as_many_pods_as_a_cluster_can_have() -> None:
    assert Spec.model_json_schema()["properties"]["replicas"]["maximum"] == NAMED_PODS


def test_two_cas_with_the_same_truncated_name_are_distinguished() -> None:
    now = datetime.now(UTC)
    cas = [new_ca("x" + "é" * 40 + ending, now, 9) for ending in "ab"]
    for ca in cas:
        pair = issue(ca, "m" * 100, ["m1.example"], now, 1)
        handshake(TlsPem(*pair, cas[0].certificate + cas[1].certificate), "m1.example")


def test_a_member_reports_a_wildcard_that_openssl_ignores() -> None:
    pair = certificate(datetime.now(UTC), None, ["*.peers"])
    pem = TlsPem(*pair, pair.certificate)
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        handshake(pem, "m1.peers")
    assert "OpenSSL ignores *.peers" in certificate_problems(FILES, pem, Hosts("m1.peers", None))["--peer-url"]


def test_two_self_signed_certificates_with_the_same_subject_are_both_trusted() -> None:
    """Members trust both during a renewal by cert-manager's SelfSigned issuer, which writes no key identifiers."""
    pairs = [certificate(datetime.now(UTC), None, ["m1.example"]) for _ in range(2)]
    for pair in pairs:
        pem = TlsPem(*pair, pairs[0].certificate + pairs[1].certificate)
        assert certificate_problems(FILES, pem, Hosts("m1.example", "m1.example")) == {}
        assert len(build_credentials(FILES, pem).authorities) == 2
