"""The operator names the cause when a given certificate or key is unusable, and never passes it on to members."""

import datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tests.operator.controller.support import HOSTS, authority, condition_text, give, shown
from tests.operator.fake.cluster import OpenSim
from tests.operator.fake.http_api_server import kubeconfig
from tests.support.openssl_certificates import openssl, plain_ca, signed

from oarlock.tls.ca import issue
from oarlock_operator.k8s import kubeconfig as access

ENCRYPT = "pkey -in m1.key -aes128 -passout pass:secret"


@pytest.mark.slow
async def test_an_unusable_secret_is_reported_and_members_keep_their_certificate(tmp_path: Path) -> None:
    sim = OpenSim(3, spec={"tls": {"secretName": "mine"}})
    mine = authority(sim)
    first = give(sim, mine, HOSTS)
    reconciler = await sim.run(40)
    early = issue(mine, "early", HOSTS, sim.wall() + datetime.timedelta(days=9), 90)
    signed(plain_ca(tmp_path), "m1")
    for files, cause in [
        ({"tls_key": openssl(tmp_path, ENCRYPT)}, "tls.key is encrypted with a password"),
        ({"tls_crt": openssl(tmp_path, "x509 -in m1.pem -outform DER")}, "tls.crt does not contain a PEM certificate"),
        ({"ca_crt": mine.certificate + mine.certificate[:200]}, "ca.crt is incomplete"),
        (
            {"ca_crt": mine.certificate.decode().encode("utf-16")},
            "ca.crt does not contain a PEM certificate: it is not UTF-8",
        ),
        ({"tls_crt": early.certificate, "tls_key": early.key}, "is not yet valid"),
    ]:
        give(sim, mine, HOSTS, **files)
        await sim.run(5, reconciler)
        assert cause in condition_text(sim, "Degraded")
        assert shown(sim) == {first}
    second = give(sim, mine, HOSTS, ca_crt=b"\xef\xbb\xbf" + mine.certificate.replace(b"\n", b"\r\n"))
    await sim.run(20, reconciler)
    assert shown(sim) == {second}


@pytest.mark.slow
@pytest.mark.parametrize(("replicas", "usable"), [(1, True), (3, False)])
async def test_only_a_single_member_can_use_a_server_only_certificate(replicas: int, usable: bool) -> None:
    sim = OpenSim(replicas, spec={"tls": {"secretName": "mine"}})
    mine = authority(sim)
    pair = issue(mine, "server", HOSTS, sim.wall(), 90)
    both = x509.load_pem_x509_certificate(pair.certificate)
    dates = both.not_valid_before_utc, both.not_valid_after_utc
    server_only = (
        x509.CertificateBuilder(both.issuer, both.subject, both.public_key(), 1, *dates)
        .add_extension(both.extensions.get_extension_for_class(x509.SubjectAlternativeName).value, critical=False)
        .add_extension(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), critical=False)
        .sign(serialization.load_pem_private_key(mine.key, None), hashes.SHA256())
    )
    give(sim, mine, HOSTS, tls_crt=server_only.public_bytes(serialization.Encoding.PEM), tls_key=pair.key)
    await sim.run(40)
    assert ("without the usage clientAuth" not in condition_text(sim, "Degraded")) is usable


async def test_an_encrypted_key_in_a_kubeconfig_is_rejected_without_a_prompt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    files = signed(plain_ca(tmp_path), "m1")
    files.key.write_bytes(openssl(tmp_path, ENCRYPT))
    user = {"client-certificate": str(files.certificate), "client-key": str(files.key)}
    kubeconfig(tmp_path / "config", "https://127.0.0.1:1", user)
    with pytest.raises(access.KubeconfigError, match="the client key is encrypted with a password"):
        await access.load()
