"""Certificates as people have them: what cannot be used is named, with the file and the reason."""

import asyncio
import datetime
import shutil
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from tests.support.tls_files import read_certificate, read_credentials
from tests.unit.tls.support import listening

from oarlock.api.http.asgi import CERTIFICATE, Message, Receive, Scope, Send, respond
from oarlock.api.peer_port import RequireCertificate
from oarlock.api.transport import acceptor as accepting
from oarlock.api.transport.acceptor import NEEDS_TLS
from oarlock.cli.dev.ca import DevCa
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.peers.handshake import HEADER_NAME, Handshake, HandshakeKind, encode_handshake
from oarlock.tls import (
    Mode,
    TlsError,
    TlsFiles,
    ca,
    certificate_infos,
    client_context_from_file,
    matches_host,
    peer_names,
)
from oarlock.tls.ca import KeyPair, is_signed_by_any, issue, new_ca

NOW = datetime.datetime.now(datetime.UTC)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> DevCa:
    return DevCa(tmp_path_factory.mktemp("tls"), NOW)


@pytest.fixture(scope="module")
def files(authority: DevCa) -> TlsFiles:
    return authority.issue("m1", ["m1.example", "*.peers.example", "127.0.0.1", "::1"])


@pytest.mark.parametrize(
    ("host", "fits"),
    [
        ("m1.example", True),
        ("M1.Example", True),
        ("a.peers.example", True),
        ("127.0.0.1", True),
        ("::1", True),
        ("a.b.peers.example", False),
        ("peers.example", False),
        (".peers.example", False),
        ("m2.example", False),
        ("", False),
    ],
)
def test_hostname_is_matched_against_the_certificate_names(files: TlsFiles, host: str, fits: bool) -> None:
    assert matches_host(read_certificate(files.certificate).names, host) is fits


def test_peer_certificate_names_are_normalized(files: TlsFiles) -> None:
    found = {"subjectAltName": (("DNS", "M1.example"), ("IP Address", "0:0:0:0:0:0:0:1"), ("URI", "spiffe://x"))}
    assert peer_names(found) == ("m1.example", "::1")
    assert peer_names({}) == ()


def test_pem_files_with_comments_and_crlf_are_accepted(files: TlsFiles, tmp_path: Path) -> None:
    saved = TlsFiles(*[tmp_path / path.name for path in files])
    for before, after in zip(files, saved, strict=True):
        after.write_bytes(b"a comment\r\n\r\n" + before.read_bytes().replace(b"\n", b"\r\n") + b"\r\n\r\n")
    assert read_credentials(saved).certificate == read_credentials(files).certificate


@pytest.mark.slow
def test_damaged_certificate_raises_nothing_but_value_error(files: TlsFiles) -> None:
    """Wherever a bit of it is wrong: some that are read have parts that make no sense."""
    valid, key, authority = (path.read_bytes() for path in files)
    for offset in range(len(der := ssl.PEM_cert_to_DER_cert(valid.decode()))):
        for bit in range(8):
            changed = bytes([*der[:offset], der[offset] ^ 1 << bit, *der[offset + 1 :]])
            pem = ssl.DER_cert_to_PEM_cert(changed).encode()
            with suppress(ValueError):
                certificate_infos(pem)
            with suppress(ValueError):
                is_signed_by_any(valid, pem)
            ca.key_matches(KeyPair(pem, key))
    assert is_signed_by_any(valid, authority)


def test_error_for_an_unusable_file_names_the_file_and_the_cause(
    authority: DevCa, files: TlsFiles, tmp_path: Path
) -> None:
    other = authority.issue("other", ["other"])
    nothing, nowhere = tmp_path / "empty.pem", tmp_path / "nowhere.pem"
    nothing.write_text("")
    for wrong, message in [
        (files._replace(certificate=nowhere), f"{nowhere} cannot be read: No such file or directory"),
        (files._replace(certificate=files.key), f"{files.key} does not contain a PEM certificate"),
        (files._replace(certificate=nothing), f"{nothing} does not contain a PEM certificate"),
        (files._replace(key=other.key), f"the key in {other.key} does not belong to the certificate in"),
        (files._replace(key=nothing), f"{nothing} does not contain a PEM private key"),
        (files._replace(key=nowhere), f"{nowhere} cannot be read"),
        (files._replace(authority=nothing), f"{nothing} does not contain a PEM certificate"),
        (files._replace(authority=nowhere), f"{nowhere} cannot be read"),
    ]:
        with pytest.raises(TlsError) as raised:
            read_credentials(wrong)
        assert str(raised.value).startswith(message)


async def raw_response(port: int, data: bytes, tls: ssl.SSLContext | None = None) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
    writer.write(data)
    response = await asyncio.wait_for(reader.read(1000), 10)
    writer.close()
    return response


async def test_port_detects_tls_or_plaintext_from_the_first_bytes(files: TlsFiles) -> None:
    trusted = client_context_from_file(files.authority)
    async with listening(files, Mode.PERMISSIVE) as (port, refused):
        assert await raw_response(port, b"hello") == b"hello"
        assert await raw_response(port, b"hello", trusted) == b"hello"
        assert refused == []
    async with listening(files, Mode.REQUIRED) as (port, refused):
        assert await raw_response(port, b"hello", trusted) == b"hello"
        assert await raw_response(port, b"GET / HTTP/1.1\r\n\r\n") == NEEDS_TLS
        assert refused == [1]


async def test_plaintext_client_can_read_the_error_before_the_connection_closes(files: TlsFiles) -> None:
    async with listening(files, Mode.REQUIRED) as (port, _):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        assert await asyncio.wait_for(reader.read(), 10) == NEEDS_TLS  # to the end: a reset raises
        writer.close()


async def test_tls_versions_before_1_2_are_rejected(files: TlsFiles) -> None:
    async with listening(files, Mode.REQUIRED) as (port, refused):
        for version, speaks in [
            (ssl.TLSVersion.TLSv1_1, False),
            (ssl.TLSVersion.TLSv1_2, True),
            (ssl.TLSVersion.TLSv1_3, True),
        ]:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(files.authority)
            context.set_ciphers("DEFAULT@SECLEVEL=0")  # so that this client would speak it
            context.minimum_version = context.maximum_version = version
            if speaks:
                assert await raw_response(port, b"x", context) == b"x"
            else:
                with pytest.raises((ssl.SSLError, ConnectionError)):
                    await raw_response(port, b"x", context)
        assert refused == [1]


async def test_weak_ciphers_are_rejected(files: TlsFiles) -> None:
    async with listening(files, Mode.REQUIRED) as (port, refused):
        for ciphers in ("ECDHE-ECDSA-AES128-SHA", "ECDHE-ECDSA-NULL-SHA", "AECDH-AES128-SHA"):
            context = client_context_from_file(files.authority)
            context.maximum_version = ssl.TLSVersion.TLSv1_2
            context.set_ciphers(f"{ciphers}:@SECLEVEL=0")
            with pytest.raises((ssl.SSLError, ConnectionError)):
                await raw_response(port, b"x", context)
        assert refused == [1, 1, 1]


@pytest.fixture
def stranger(tmp_path: Path) -> TlsFiles:
    """Of another authority, for the same name."""
    return DevCa(tmp_path, NOW).issue("m1", ["127.0.0.1"])


async def test_client_certificate_is_verified_if_presented(
    authority: DevCa, files: TlsFiles, stranger: TlsFiles
) -> None:
    """Administrators need show none, as they have the token."""
    expired = authority.issue("expired", ["127.0.0.1"], days=-0.5)
    async with listening(files, Mode.REQUIRED, to_openers=True) as (port, refused):
        assert await raw_response(port, b"x", client_context_from_file(files.authority)) == b"x"
        assert await raw_response(port, b"x", read_credentials(files).peer_client) == b"x"
        for shown in (expired, stranger):
            context = client_context_from_file(files.authority)
            context.load_cert_chain(shown.certificate, shown.key)
            with suppress(ssl.SSLError, ConnectionError):
                assert await raw_response(port, b"x", context) == b""
        assert refused == [1, 1]


@pytest.mark.slow
async def test_member_rejects_an_expired_foreign_or_misnamed_peer_certificate(
    authority: DevCa, files: TlsFiles, stranger: TlsFiles
) -> None:
    """As a client of its peers: not one that has expired, of another authority, or for another name."""
    wrong = (authority.issue("old", ["127.0.0.1"], days=-0.5), stranger, authority.issue("other", ["other.example"]))
    for shown in wrong:
        async with listening(shown, Mode.REQUIRED) as (port, _):
            with pytest.raises(ssl.SSLCertVerificationError):
                await raw_response(port, b"x", read_credentials(files).peer_client)


async def test_intermediate_ca_is_trusted_without_its_root(tmp_path: Path) -> None:
    """cert-manager writes such a one into ca.crt where it does not know who stands above."""
    above, key = new_ca("above", NOW, 9), ec.generate_private_key(ec.SECP256R1())
    signer = serialization.load_pem_private_key(above.key, None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "between")])
    made = x509.CertificateBuilder().subject_name(name).public_key(key.public_key()).serial_number(7)
    made = made.issuer_name(x509.load_pem_x509_certificate(above.certificate).subject)
    made = made.not_valid_before(NOW - datetime.timedelta(1)).not_valid_after(NOW + datetime.timedelta(9))
    made = made.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    made = made.add_extension(ca._usage(signs_certificates=True), critical=True)
    made = made.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    made = made.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    between = KeyPair(
        made.sign(signer, hashes.SHA256()).public_bytes(encoding),
        key.private_bytes(encoding, form, serialization.NoEncryption()),
    )
    shown = issue(between, "m1", ["127.0.0.1"], NOW, 5)
    files = TlsFiles(tmp_path / "m1.pem", tmp_path / "m1.key", tmp_path / "ca.pem")
    for path, text in zip(files, (shown.certificate, shown.key, between.certificate), strict=True):
        path.write_bytes(text)
    async with listening(files, Mode.REQUIRED, to_openers=True) as (port, refused):
        assert await raw_response(port, b"x", read_credentials(files).peer_client) == b"x"
        assert refused == []
    assert is_signed_by_any(shown.certificate + between.certificate, above.certificate)
    assert not is_signed_by_any(shown.certificate, above.certificate)


@pytest.mark.parametrize(
    ("names", "status"),
    [(("m1.example",), 200), (("*.example",), 200), (("client.example",), 403), ((), 403), (None, 403)],
)
async def test_peer_handshake_requires_a_certificate_for_the_peer_url(
    names: tuple[str, ...] | None, status: int
) -> None:
    """One that the same authority has issued to a client does not do, nor does the token alone."""
    handshake = Handshake(1, "c", "m1", "https://m1.example:2380", "", "m2", 2, HandshakeKind.HELLO)
    shown = None if names is None else {"subjectAltName": tuple(("DNS", name) for name in names)}
    messages: list[Message] = []

    async def send(message: Message) -> None:
        messages.append(message)

    async def member(scope: Scope, receive: Receive, send: Send) -> None:
        await respond(send, 200, [], b"")

    async def receive() -> Message:
        raise AssertionError("nothing is read")

    scope = {"type": "http", "headers": [(HEADER_NAME.encode(), encode_handshake(handshake))], CERTIFICATE: shown}
    await RequireCertificate(member)(scope, receive, send)
    assert messages[0]["status"] == status


async def test_pending_tls_handshakes_are_limited_in_time_and_number(
    files: TlsFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with listening(files, Mode.REQUIRED, seconds=0.2) as (port, refused):
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(3)]
        silent[0][1].write(b"\x16\x03\x01")  # a handshake that never ends
        for reader, writer in silent:
            assert await asyncio.wait_for(reader.read(), 10) == b""
            writer.close()
        assert refused == [1, 1, 1]
    monkeypatch.setattr(accepting, "MAX_PENDING", 2)
    async with listening(files, Mode.REQUIRED, seconds=60) as (port, _):
        first, *others = [await asyncio.open_connection("127.0.0.1", port) for _ in range(3)]
        assert await asyncio.wait_for(first[0].read(), 10) == b"", "the first one makes room"
        for _, writer in (first, *others):
            writer.close()


async def test_certificate_is_reloaded_once_its_key_matches(
    authority: DevCa, files: TlsFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.cli.serve.cert_reload.EVERY_SECONDS", 0.01)
    used = TlsFiles(*[Path(shutil.copy(path, tmp_path)) for path in files])
    certificates = CertificateReloader(used)
    reloaded: list[object] = []
    certificates.changed = reloaded.append
    following = asyncio.create_task(certificates.follow())
    new = authority.issue("m1-new", ["m1.example"])
    used.certificate.write_bytes(new.certificate.read_bytes())  # without its key: half of a change
    await asyncio.sleep(0.1)
    assert certificates.now.certificate == read_certificate(files.certificate)
    used.key.write_bytes(new.key.read_bytes())
    async with asyncio.timeout(10):
        while not reloaded:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    assert certificates.now.certificate == read_certificate(new.certificate)
    following.cancel()


@pytest.mark.parametrize("blocking", [True, False])
async def test_long_running_client_picks_up_a_new_ca(tmp_path: Path, blocking: bool) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    new.mkdir()
    believed = tmp_path / "ca.pem"
    shutil.copy(DevCa(old, NOW).file, believed)
    context = client_context_from_file(believed)
    files = DevCa(new, NOW, "another").issue("m1", ["127.0.0.1"])
    async with listening(files, Mode.REQUIRED) as (port, _):

        async def greet() -> None:
            if blocking:
                with socket.create_connection(("127.0.0.1", port)) as plain:
                    plain.settimeout(10)
                    await asyncio.to_thread(lambda: context.wrap_socket(plain, server_hostname="127.0.0.1").close())
                return
            _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            writer.close()

        with pytest.raises(ssl.SSLCertVerificationError):
            await greet()
        believed.write_bytes(believed.read_bytes() + files.authority.read_bytes())
        await greet()
