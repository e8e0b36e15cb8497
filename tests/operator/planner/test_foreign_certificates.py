"""The operator passes on a certificate of cert-manager, Vault or openssl exactly if members would accept it."""

from datetime import timedelta
from typing import Any

import pytest
import structlog
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import PrivateFormat
from tests.operator import oracles
from tests.operator.controller.support import DAY, HOSTS, authority, condition_text, give, shown
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.fuzzer import quiet_logs
from tests.operator.planner.support import FILES, world
from tests.support.x509_certificates import certificate

from oarlock.tls import TlsPem, build_credentials, certificate_infos
from oarlock.tls.ca import KeyPair, new_ca
from oarlock_operator.planner.certificates import WriteCertificate, find_problem, plan_step

pytestmark = pytest.mark.usefixtures("quiet")
SERVER_ONLY = x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH])


@pytest.fixture
def quiet():
    quiet_logs()
    yield
    structlog.reset_defaults()  # Later tests in this process may check log events.


def new_sim(replicas: int = 3) -> Sim:
    return OpenSim(replicas, spec={"tls": {"secretName": "mine"}})


def put(sim: Sim, leaf: KeyPair, ca: KeyPair, *intermediates: KeyPair) -> str:
    """Writes the Secret, and returns the certificate's id."""
    chain = b"".join(one.certificate for one in (leaf, *intermediates))
    give(sim, authority(sim), HOSTS, tls_crt=chain, tls_key=leaf.key, ca_crt=ca.certificate)
    return certificate_infos(chain)[0].id


KEYS = {
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "encoding"),
    [*((kind, "PKCS8") for kind in KEYS), ("RSA", "TraditionalOpenSSL"), ("P-384", "TraditionalOpenSSL")],
)
@pytest.mark.parametrize("trusted", ["root", "intermediate", "itself"])
async def test_usual_keys_and_chains_are_accepted(kind: str, encoding: str, trusted: str) -> None:
    sim, key = new_sim(), KEYS[kind]()
    root = certificate(sim.wall(), ca="root")
    middle = certificate(sim.wall(), root, ca="middle", key=key)
    signer = None if trusted == "itself" else middle
    leaf = certificate(sim.wall(), signer, HOSTS, key=KEYS[kind](), encoding=getattr(PrivateFormat, encoding))
    ca = {"root": root, "intermediate": middle, "itself": leaf}[trusted]
    stripped = KeyPair(*(one.strip() for one in leaf))  # Vault writes no final line end.
    put(sim, *((leaf, ca, middle) if trusted == "root" else (stripped, ca)))
    seen = await world(sim)
    step = plan_step(seen)
    assert find_problem(seen) is None
    assert isinstance(step, WriteCertificate)
    assert step.key_pair is not None
    member = build_credentials(FILES, TlsPem(*step.key_pair, step.authorities))
    assert member.authorities == (certificate_infos(ca.certificate)[0].id,)


@pytest.mark.parametrize(
    ("of_middle", "of_leaf", "cause"),
    [
        ({"extensions": [SERVER_ONLY]}, {}, "certificate purpose"),
        ({"extensions": [x509.NameConstraints([x509.DNSName("example.com")], None)]}, {}, "permitted subtree"),
        ({"is_ca": False}, {}, "invalid CA certificate"),
        ({"days": -0.5}, {}, "intermediate certificate in tls.crt that expired"),
        ({}, {"extensions": [x509.ExtendedKeyUsage([x509.OID_CLIENT_AUTH])]}, "without the usage serverAuth"),
        ({}, {"key": rsa.generate_private_key(65537, 1024)}, "key that is too small"),
    ],
    ids=["CA for servers", "name constraints", "not a CA", "expired CA", "client only", "small key"],
)
async def test_a_chain_that_members_reject_is_reported_and_not_passed_on(
    of_middle: dict[str, Any], of_leaf: dict[str, Any], cause: str
) -> None:
    sim = new_sim()
    root = certificate(sim.wall(), ca="root")
    middle = certificate(sim.wall(), root, ca="middle", **of_middle)
    put(sim, certificate(sim.wall(), middle, HOSTS, **of_leaf), root, middle)
    seen = await world(sim)
    assert cause in (find_problem(seen) or ("", ""))[1]
    assert plan_step(seen) is None


async def test_a_certificate_that_lists_pods_must_list_all_of_them() -> None:
    sim = new_sim()
    give(sim, authority(sim), [f"{NAME}-{n}.{NAME}-peers.default.svc" for n in range(3)])
    assert find_problem(await world(sim)) is None
    sim.scale(5)
    assert f"members need *.{NAME}-peers.default.svc" in (find_problem(await world(sim)) or ("", ""))[1]


@pytest.mark.slow
async def test_a_single_member_is_not_given_a_renewal_that_it_would_not_load() -> None:
    sim = new_sim(1)
    ca = authority(sim)
    first = give(sim, ca, HOSTS)
    reconciler = await sim.run(30)
    put(sim, certificate(sim.wall(), ca, HOSTS, extensions=[SERVER_ONLY]), ca)
    await sim.run(10, reconciler)
    assert "without the usage clientAuth" in condition_text(sim, "Degraded")
    assert shown(sim) == {first}


@pytest.mark.slow
@pytest.mark.parametrize("days", [90, 1], ids=["90 days", "one day"])
async def test_a_self_signed_renewal_is_trusted_before_it_is_presented(days: float) -> None:
    sim = new_sim()
    first = certificate(sim.wall(), None, HOSTS, days=days)
    before = put(sim, first, first)
    reconciler = await sim.run(40)
    second = certificate(sim.wall(), None, HOSTS, days=days)
    after = put(sim, second, second)
    step = plan_step(await world(sim))
    assert isinstance(step, WriteCertificate)
    assert step.key_pair == first
    assert {one.id for one in certificate_infos(step.authorities)} == {before, after}
    await sim.run(40, reconciler)
    assert shown(sim) == {after}


@pytest.mark.slow
async def test_a_ca_that_expires_before_its_certificate_is_reported_and_can_be_replaced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """cert-manager issues certificates that outlive their CA, and does not issue them again when it renews the CA."""
    sim = new_sim()
    give(sim, new_ca("short", sim.wall(), 10), HOSTS)
    reconciler = await sim.run(40)
    assert "CertificateExpires" in condition_text(sim, "Degraded")
    assert f"CA is valid until {sim.wall() + timedelta(days=10):%Y-%m}" in condition_text(sim, "Degraded")
    monkeypatch.setattr(
        oracles, "_check_connectivity", lambda *_: None
    )  # With an expired CA, members do not reach each other.
    sim.now += 11 * DAY
    renewed = give(sim, authority(sim), HOSTS)
    await sim.run(40, reconciler)
    assert shown(sim) == {renewed}
