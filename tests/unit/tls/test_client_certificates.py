"""Tests the checks of a client CA, and the name that a verified certificate provides."""

import asyncio
import datetime
import pathlib
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from oarlock.tls import certificate_name
from oarlock.tls.ca import KeyPair, issue, new_ca
from oarlock.tls.checks import client_ca_problems, overlaps
from oarlock.tls.contexts import server_context

NOW = datetime.datetime.now(datetime.UTC)


def intermediate(root: KeyPair, name: str) -> bytes:
    builder = x509.CertificateBuilder(
        issuer_name=x509.load_pem_x509_certificate(root.certificate).subject,
        subject_name=x509.Name.from_rfc4514_string(f"CN={name}"),
        public_key=ec.generate_private_key(ec.SECP256R1()).public_key(),
        serial_number=1,
        not_valid_before=NOW,
        not_valid_after=NOW + datetime.timedelta(days=1),
    )
    signed = builder.sign(serialization.load_pem_private_key(root.key, None), hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


def test_client_ca_may_share_a_root_with_the_members_ca_but_may_not_be_that_root() -> None:
    root = new_ca("root", NOW, 10)
    members, clients = intermediate(root, "members"), intermediate(root, "clients")
    assert overlaps(root.certificate, members)
    assert overlaps(clients + members, members)
    assert overlaps(root.certificate, issue(root, "a", ["a"], NOW, 1).certificate)
    assert not overlaps(clients, members + root.certificate)
    assert not overlaps(new_ca("root", NOW, 10).certificate, members)


def test_client_ca_file_is_a_problem_only_if_no_ca_in_it_is_valid() -> None:
    expired, valid = new_ca("old", NOW - datetime.timedelta(days=9), 1), new_ca("new", NOW, 1)
    assert client_ca_problems(pathlib.Path("ca.pem"), expired.certificate)
    assert not client_ca_problems(pathlib.Path("ca.pem"), expired.certificate + valid.certificate)


@pytest.mark.parametrize(("names", "expected"), [(["web"], "web"), ([], ""), (["web", "admin"], "")])
def test_only_a_single_common_name_is_a_name(names: list[str], expected: str) -> None:
    subject = [(("organizationName", "team"),), *((("commonName", name),) for name in names)]
    connection = server_context().wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    certificate = {"subject": subject, "notAfter": "Jan  1 00:00:00 2100 GMT"}
    transport = asyncio.Transport({"peercert": certificate, "ssl_object": connection})
    assert certificate_name(transport) == expected


def test_unverified_certificate_provides_no_name() -> None:
    assert certificate_name(asyncio.Transport({"peercert": {}})) is None
    assert certificate_name(asyncio.Transport()) is None
