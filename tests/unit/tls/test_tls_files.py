"""Certificate files as users make them: which forms work, which errors name which cause, and what a reload rejects."""

import asyncio
import base64
import datetime
import os
import re
import shutil
import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest
from tests.support.openssl_certificates import NAMES, NEW_KEY, openssl, plain_ca, signed
from tests.support.tls_files import read_certificate, read_credentials

from oarlock import tls
from oarlock.cli.serve import cert_reload
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.client.credentials import Credentials
from oarlock.peers.client import PeerClient
from oarlock.peers.tokens import ClusterTokens
from oarlock.tls import TlsError, TlsFiles, client_context_from_file, pem
from oarlock.tls.ca import issue, new_ca
from oarlock_operator import admin_client

DAY = datetime.timedelta(days=1)
HOSTS = ("127.0.0.1", "m1.example")


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return plain_ca(tmp_path_factory.mktemp("openssl"))


@pytest.fixture(scope="module")
def first(ca: Path) -> TlsFiles:
    return signed(ca, "first", NAMES)


@pytest.fixture(scope="module")
def second(ca: Path) -> TlsFiles:
    return signed(ca, "second", NAMES, key="-newkey rsa:2048 -nodes")


@pytest.fixture
def files(first: TlsFiles, tmp_path: Path) -> TlsFiles:
    """A copy of `first` that a test may change."""
    return install(first, TlsFiles(tmp_path / "tls.crt", tmp_path / "tls.key", tmp_path / "ca.crt"))


def install(source: TlsFiles, target: TlsFiles) -> TlsFiles:
    for one, other in zip(source, target, strict=True):
        shutil.rmtree(other) if other.is_dir() else other.unlink(missing_ok=True)
        shutil.copy(one, other)
    return target


def dated(files: TlsFiles, *, ca_days: int = 0, own_days: int = 0) -> TlsFiles:
    """Writes a CA and a certificate that are valid from one day before to five days after now plus these days."""
    now = datetime.datetime.now(datetime.UTC)
    authority = new_ca("dated", now + ca_days * DAY, 5)
    contents = (*issue(authority, "m1", HOSTS, now + own_days * DAY, 5), authority.certificate)
    for path, content in zip(files, contents, strict=True):
        path.write_bytes(content)
    return files


def handshake(client: ssl.SSLContext, server: ssl.SSLContext) -> ssl.SSLObject:
    """Returns the server's end."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname="m1.example"), server.wrap_bio(up, down, server_side=True)
    for end in ends * 4:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    assert all(end.version() for end in ends)
    return ends[1]


# -- a plain CA


def test_every_context_accepts_a_plain_openssl_ca(first: TlsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    member = read_credentials(first)
    assert handshake(member.peer_client, member.peer_port).getpeercert()
    monkeypatch.setenv("SSL_CERT_FILE", str(first.authority))  # as if the CA were installed in the system
    for client in (
        client_context_from_file(first.authority),
        client_context_from_file(None),
        PeerClient(ClusterTokens("secret"))._tls,
        admin_client._build_tls_context(first.authority.read_text()),
    ):
        handshake(client, member.client_port)
    with pytest.raises(ssl.SSLCertVerificationError, match="key usage"):
        handshake(ssl.create_default_context(), member.client_port)


def test_system_cas_are_loaded_for_the_first_connection(first: TlsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    server = read_credentials(first).client_port
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client_context_from_file(None), server)
    monkeypatch.setenv("SSL_CERT_FILE", str(first.authority))
    client = client_context_from_file(None)
    assert (client.cert_store_stats()["x509"], client.check_hostname) == (0, True)
    handshake(client, server)


def test_a_certificate_without_extensions_serves_clients_and_names_what_members_need(ca: Path) -> None:
    certificates = CertificateReloader(signed(ca, "m1.example"), "m1.example", "m1.example")
    handshake(client_context_from_file(ca), certificates.now.client_port)
    (problem,) = certificates.now.problems
    assert "has no subjectAltName, but the host of --peer-url is m1.example" in problem


def test_a_certificate_that_is_not_a_ca_cannot_sign(first: TlsFiles) -> None:
    forged = signed(first.certificate, "forged", NAMES)
    forged.certificate.write_bytes(forged.certificate.read_bytes() + first.certificate.read_bytes())
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client_context_from_file(first.authority), read_credentials(forged).client_port)


# -- forms of files

BOM = b"\xef\xbb\xbf"
LAYOUTS: dict[str, Callable[[bytes], bytes]] = {
    "bom and crlf": lambda data: BOM + data.replace(b"\n", b"\r\n"),
    "no last line end": bytes.strip,
    "trailing spaces": lambda data: data.replace(b"\n", b"  \n"),
    "comment": lambda data: "# Müller\n".encode() + data,
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_common_layouts_of_a_file_give_the_same_result(files: TlsFiles, layout: str) -> None:
    expected = read_credentials(files)
    for path in files:
        path.write_bytes(LAYOUTS[layout](path.read_bytes()))
    member = read_credentials(files)
    assert (member.certificate, member.authorities) == (expected.certificate, expected.authorities)
    client = Credentials(["https://a"], "", "", *map(str, (files.authority, files.certificate, files.key)))
    assert handshake(client.access.routes_to(httpx.URL("https://a"))[0].context, member.peer_port).getpeercert()


def test_no_ca_of_a_joined_file_is_silently_skipped(files: TlsFiles, tmp_path: Path) -> None:
    own, other = files.authority.read_bytes(), plain_ca(tmp_path, "other").read_bytes()
    server = read_credentials(files).client_port
    for layout in LAYOUTS.values():
        files.authority.write_bytes(other + layout(own))
        assert len(read_credentials(files).authorities) == 2
        handshake(client_context_from_file(files.authority), server)
    for joined, cause in [
        (other.strip() + own, "would ignore"),
        (other + b"  " + own.replace(b"\n", b"\n  "), "would ignore"),
        (other + b"# " + own, "would ignore"),
        (other + own.replace(b"\n", b"\r"), "would ignore"),
        (other + own.replace(b" CERTIFICATE", b" TRUSTED CERTIFICATE"), "would ignore"),
        (other + own.decode().encode("utf-16-le"), "UTF-16"),
        (other + own[:200], "is incomplete"),
    ]:
        files.authority.write_bytes(joined)
        for load in (lambda: read_credentials(files), lambda: client_context_from_file(files.authority)):
            with pytest.raises(TlsError, match=f"{files.authority} .*{cause}"):
                load()


def test_a_reload_rejects_a_ca_file_that_is_cut_in_its_second_certificate(
    files: TlsFiles, second: TlsFiles, tmp_path: Path
) -> None:
    certificates = CertificateReloader(files, *HOSTS)
    own, other = files.authority.read_bytes(), plain_ca(tmp_path, "other").read_bytes()
    for length in range(len("-----BEGIN"), len(other.strip())):
        files.authority.write_bytes(own + other[:length])
        with pytest.raises(TlsError, match=str(files.authority)):
            certificates.reload()
    assert_rejected(certificates, files, second, "is incomplete")


def test_a_key_in_the_file_of_the_token_ca_is_not_published(files: TlsFiles, tmp_path: Path) -> None:
    authority, file = new_ca("tokens", datetime.datetime.now(datetime.UTC), 5), tmp_path / "tokens.pem"
    file.write_bytes(authority.key + authority.certificate)
    assert CertificateReloader(files, token_ca=file).now.client_ca.token_authorities == authority.certificate


def test_a_certificate_file_that_exceeds_a_pipe_is_rejected_without_a_wait(files: TlsFiles) -> None:
    files.certificate.write_bytes(files.certificate.read_bytes() + b"# A comment.\n" * 200_000)
    with pytest.raises(TlsError, match=f"{files.certificate} .* is larger than"):
        read_credentials(files)


def test_one_file_may_hold_the_key_and_the_certificate(files: TlsFiles) -> None:
    files.key.write_bytes(files.key.read_bytes() + files.certificate.read_bytes())
    assert read_credentials(files._replace(certificate=files.key)).certificate == read_certificate(files.certificate)


def test_a_client_reads_its_ca_from_a_pipe_but_never_waits_for_one_later(files: TlsFiles) -> None:
    server = read_credentials(files).client_port
    with subprocess.Popen(["cat", files.authority], stdout=subprocess.PIPE) as cat:
        handshake(client_context_from_file(Path(f"/dev/fd/{cat.stdout.fileno()}")), server)
    client = client_context_from_file(files.authority)
    files.authority.unlink()
    os.mkfifo(files.authority)
    handshake(client, server)


# -- errors, at the start and at a reload


def replace(path: Path, make: Callable[[Path], object]) -> None:
    path.unlink()
    make(path)


def converted(path: Path, options: str) -> bytes:
    return openssl(path.parent, f"{'pkey' if path.suffix == '.key' else 'x509'} -in {path.name} {options}")


def without_a_line(path: Path) -> bytes:
    lines = path.read_bytes().splitlines(keepends=True)
    return b"".join(lines[:2] + lines[3:])


DAMAGES: dict[str, Callable[[Path], object]] = {
    "No such file": Path.unlink,
    "Is a directory": lambda path: replace(path, Path.mkdir),
    "is a pipe": lambda path: replace(path, os.mkfifo),
    "is a device": lambda path: replace(path, lambda path: path.symlink_to("/dev/zero")),
    "larger than 8 MiB": lambda path: os.truncate(path, pem.MAX_BYTES + 1),
    "does not contain a PEM": lambda path: path.write_bytes(b""),
    "incomplete": lambda path: path.write_bytes(path.read_bytes()[:-30]),
    "DER": lambda path: path.write_bytes(converted(path, "-outform DER")),
    "UTF-16": lambda path: path.write_text(path.read_text(), "utf-16"),
    "is not UTF-8 at line 1": lambda path: path.write_bytes(b"# M\xfcller\n" + path.read_bytes()),
    "no line such as -----BEGIN": lambda path: path.write_bytes(base64.b64encode(path.read_bytes())),
    "must consist only of a marker": lambda path: path.write_bytes(path.read_bytes().replace(b"\n", b"\\n")),
    "without indentation": lambda path: path.write_bytes(b"  " + path.read_bytes().replace(b"\n", b"\n  ")),
    "is damaged": lambda path: path.write_bytes(path.read_bytes().replace(b"\nM", b"\n?", 1)),
    "that is damaged": lambda path: path.write_bytes(without_a_line(path)),
}


def assert_rejected(certificates: CertificateReloader, files: TlsFiles, good: TlsFiles, cause: str) -> str:
    """Checks that the reload fails and changes nothing, and that good files are loaded afterwards."""
    before = certificates.now
    with pytest.raises(TlsError, match=re.escape(cause)) as caught:
        certificates.reload()
    assert certificates.now is before
    install(good, files)
    assert certificates.reload()
    assert (certificates.now.certificate, certificates.now.problems) == (read_certificate(good.certificate), ())
    return str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("which", range(3), ids=TlsFiles._fields)
@pytest.mark.parametrize("cause", DAMAGES)
def test_an_error_names_the_file_and_the_cause(files: TlsFiles, second: TlsFiles, which: int, cause: str) -> None:
    certificates = CertificateReloader(files, *HOSTS)
    DAMAGES[cause](files[which])
    with pytest.raises(TlsError, match=cause):
        CertificateReloader(files)
    message = assert_rejected(certificates, files, second, cause)
    assert [path for path in files if str(path) in message] == [files[which]]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["", "-traditional"])
def test_an_encrypted_key_is_rejected_without_a_prompt(files: TlsFiles, second: TlsFiles, form: str) -> None:
    certificates = CertificateReloader(files)
    files.key.write_bytes(converted(files.key, f"{form} -aes128 -passout pass:secret"))
    assert_rejected(certificates, files, second, f"{files.key} is encrypted with a password")


@pytest.mark.slow
def test_files_that_do_not_fit_together_are_named(first: TlsFiles, second: TlsFiles, tmp_path: Path) -> None:
    backwards = tmp_path / "chain.pem"
    backwards.write_bytes(first.authority.read_bytes() + first.certificate.read_bytes())
    for wrong, cause in [
        (first._replace(key=second.key), "does not belong to the certificate"),
        (second._replace(key=first.key), "does not belong to the certificate"),
        (
            first._replace(certificate=first.key, key=first.certificate),
            f"{first.key} does not contain a PEM certificate",
        ),
        (first._replace(certificate=backwards), "must be the first in that file"),
        (first._replace(certificate=first.key.with_suffix(".csr")), "csr does not contain a PEM certificate"),
        (first._replace(authority=first.key), f"{first.key} does not contain a PEM certificate"),
        (signed(first.authority, "weak", key="-newkey rsa:512 -nodes"), "weak.pem has a key that is too small"),
    ]:
        with pytest.raises(TlsError, match=cause):
            read_credentials(wrong)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("extensions", "cause"),
    [
        ((NAMES, "extendedKeyUsage = serverAuth"), "lacks the extended key usage clientAuth"),
        ((NAMES, "extendedKeyUsage = clientAuth"), "lacks the extended key usage serverAuth"),
        ((NAMES, "keyUsage = cRLSign"), "must allow the key usage digitalSignature"),
        (("subjectAltName = DNS:m1.example",), "the host of --peer-url is 127.0.0.1"),
        (("subjectAltName = IP:127.0.0.1",), "the host of --client-url is m1.example"),
        ((), "has no subjectAltName"),
    ],
)
def test_a_reload_rejects_wrong_usages_and_names(
    files: TlsFiles, second: TlsFiles, extensions: tuple[str, ...], cause: str
) -> None:
    certificates = CertificateReloader(files, *HOSTS)
    install(signed(second.authority, "wrong", *extensions), files)
    assert_rejected(certificates, files, second, cause)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("days", "cause"),
    [
        ({"own_days": -9}, "tls.crt expired at"),
        ({"own_days": 9}, "tls.crt is not yet valid"),
        ({"ca_days": -9}, "ca.crt, or an intermediate"),
        ({"ca_days": 9}, "ca.crt, or an intermediate"),
    ],
)
def test_a_reload_rejects_wrong_dates(files: TlsFiles, second: TlsFiles, days: dict[str, int], cause: str) -> None:
    certificates = CertificateReloader(files, *HOSTS)
    dated(files, **days)
    assert_rejected(certificates, files, second, cause)


@pytest.mark.slow
def test_a_reload_rejects_a_chain_that_does_not_reach_the_ca(files: TlsFiles, second: TlsFiles, tmp_path: Path) -> None:
    certificates = CertificateReloader(files, *HOSTS)
    shutil.copy(plain_ca(tmp_path, "other"), files.authority)
    assert_rejected(certificates, files, second, f"cannot be verified with the CAs in {files.authority}")

    intermediate = signed(second.authority, "intermediate", "basicConstraints = CA:TRUE").certificate
    below = signed(intermediate, "below", NAMES)._replace(authority=second.authority)
    install(below, files)
    below.certificate.write_bytes(below.certificate.read_bytes() + intermediate.read_bytes())
    assert_rejected(certificates, files, below, "must contain any intermediate certificates")


@pytest.mark.slow
def test_a_reload_rejects_a_ca_that_is_for_servers_only(files: TlsFiles, second: TlsFiles) -> None:
    certificates = CertificateReloader(files, *HOSTS)
    limited = signed(second.authority, "limited", "basicConstraints = CA:TRUE", "extendedKeyUsage = serverAuth")
    below = signed(limited.certificate, "below-limited", NAMES)._replace(authority=second.authority)
    below.certificate.write_bytes(below.certificate.read_bytes() + limited.certificate.read_bytes())
    install(below, files)
    assert_rejected(certificates, files, second, "as a client certificate")


@pytest.mark.slow
def test_a_problem_that_does_not_matter_or_is_not_new_does_not_block_a_renewal(files: TlsFiles, ca: Path) -> None:
    without_peer_tls = CertificateReloader(files, None, "m1.example")
    install(signed(ca, "server", NAMES, "extendedKeyUsage = serverAuth"), files)
    assert without_peer_tls.reload()
    assert without_peer_tls.now.problems == ()

    server_only = CertificateReloader(files, *HOSTS)
    expired = CertificateReloader(dated(files, own_days=-9), *HOSTS)
    install(signed(ca, "server", NAMES, "extendedKeyUsage = serverAuth"), files)
    for certificates in (server_only, expired):
        assert certificates.reload()
        assert ["clientAuth" in problem for problem in certificates.now.problems] == [True]


@pytest.mark.slow
def test_a_renewed_self_signed_certificate_must_be_in_the_ca_file_if_there_are_peers(files: TlsFiles) -> None:
    def self_sign() -> None:
        openssl(files.key.parent, "req -x509 -key tls.key -subj /CN=m1 -out tls.crt")

    self_sign()
    shutil.copy(files.certificate, files.authority)
    alone, clustered = CertificateReloader(files), CertificateReloader(files)
    clustered.has_peers = lambda: True
    self_sign()
    assert alone.reload()
    with pytest.raises(TlsError, match="add the certificate itself to the CA file"):
        clustered.reload()
    openssl(files.key.parent, f"req -x509 {NEW_KEY} -keyout tls.key -subj /CN=m1 -out tls.crt")
    with pytest.raises(TlsError, match="cannot be verified"):
        alone.reload()


def test_reload_uses_the_same_bytes_that_it_validated(
    files: TlsFiles, second: TlsFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_then_change(files: TlsFiles) -> tls.TlsPem:
        found = tls.read_pem(files)
        dated(files, own_days=-9)
        return found

    certificates = CertificateReloader(files, *HOSTS)
    install(second, files)
    monkeypatch.setattr(cert_reload, "read_pem", read_then_change)
    assert certificates.reload()
    assert handshake(certificates.now.peer_client, certificates.now.peer_port).getpeercert()
    assert certificates.now.certificate == read_certificate(second.certificate)


@pytest.mark.slow
async def test_a_certificate_is_loaded_when_it_becomes_valid(files: TlsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cert_reload, "EVERY_SECONDS", 0.05)
    certificates, loaded = CertificateReloader(files, *HOSTS), asyncio.Event()
    certificates.changed = lambda _: loaded.set()
    now = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
    start, authority = now + datetime.timedelta(seconds=2), new_ca("next", now, 5)
    for path, content in zip(files, (*issue(authority, "m1", HOSTS, start + DAY, 5), authority[0]), strict=True):
        path.write_bytes(content)
    following = asyncio.create_task(certificates.follow())
    try:
        await asyncio.wait_for(loaded.wait(), 30)
    finally:
        following.cancel()
    assert datetime.datetime.now(datetime.UTC) >= start
