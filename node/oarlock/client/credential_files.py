"""Reads and checks the files with a client's endpoints, CAs, token and certificate.

* An error names the file and the cause, and never quotes the content.
* A file that is unusable or missing keeps its last good value, because it may be in the middle of an update.
"""

import contextlib
import functools
import os
import re
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from oarlock.base.credentials_directory import HOW_TO_SUPPLY, Directory
from oarlock.base.text import decode_text
from oarlock.client.endpoints import parse_urls
from oarlock.tls import TlsError, load_pair, pem

NAMES = ("endpoint", "ca.crt", "token", "tls.crt", "tls.key")

_CERTIFICATE = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]*)")
_ISSUED_TOKEN = re.compile(r".+\.[A-Za-z0-9_-]{43}")  # See `wire.token.generate_client_token`.


class CredentialsError(ValueError):
    """A credentials directory, or its file `endpoint` or `token`, cannot be used."""


class Files(NamedTuple):
    """The paths to read. A value that the client gets from elsewhere has no path."""

    endpoint: Path | None = None
    ca: Path | None = None
    token: Path | None = None
    certificate: Path | None = None
    key: Path | None = None
    are_optional: bool = False


@dataclass(frozen=True, repr=False)
class KeyPair:
    """A client certificate and its key, as they were last read from `files`."""

    files: tuple[Path, Path]
    content: tuple[bytes, bytes]

    def load_into(self, context: ssl.SSLContext) -> None:
        """Raises TlsError."""
        certificate, key = self.files
        with contextlib.suppress(OSError):  # This needs /dev/fd, and its errors hide OpenSSL's reason.
            return load_pair(context, *self.content)
        try:
            return context.load_cert_chain(certificate, key, password=b"")
        except OSError as error:
            if getattr(error, "reason", None) in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
                raise TlsError(f"the key in {key} does not belong to the certificate in {certificate}") from None
            raise TlsError(f"OpenSSL cannot load {certificate} with {key}: {error}") from None


@dataclass(frozen=True, repr=False)
class Contents:
    """The values in `Files`. A value is empty if its file has never been usable."""

    urls: tuple[str, ...] = ()
    authorities: frozenset[bytes] = frozenset()  # Each item is one certificate as PEM.
    token: str = ""
    pair: KeyPair | None = None
    problems: tuple[CredentialsError | TlsError, ...] = field(default=(), compare=False)


def files_in(directory: Directory) -> Files:
    """Raises CredentialsError if a named directory does not exist, or has none of the files."""
    endpoint, ca, token, certificate, key = (directory.path / name for name in NAMES)
    if directory.is_named:
        try:
            names = os.listdir(directory.path)
        except PermissionError:
            names = list(NAMES)  # The files may be readable nevertheless. If they are not, each gets its own error.
        except OSError as error:
            if _ISSUED_TOKEN.fullmatch(directory.path.name):
                raise CredentialsError("a token was given in place of the path of a credentials directory") from None
            raise CredentialsError(
                f"the credentials directory {directory.path} cannot be read: {error.strerror}; correct the path, or"
                " create the directory with `oarlock cluster credentials`"
            ) from None
        if set(names).isdisjoint(NAMES):
            raise CredentialsError(
                f"the credentials directory {directory.path} has none of the files {', '.join(NAMES)}; {HOW_TO_SUPPLY}"
            )
    return Files(endpoint, ca, token, certificate, key, are_optional=True)


def read_contents(files: Files, last: Contents, *, was_rejected: bool = False) -> Contents:
    """Returns the present values, with those of `last` in place of unusable and missing files.

    `was_rejected` means that the cluster no longer accepts the last token or certificate. They are then not worth
    keeping in place of a missing file, or of a token that looks cut off.
    """
    contents = _read_once(files, last, was_rejected)
    if contents != last or contents.problems:  # The kubelet may have swapped all files between two of the reads.
        contents = _read_once(files, last, was_rejected)
    return contents


def _read_once(files: Files, last: Contents, was_rejected: bool) -> Contents:
    problems: list[CredentialsError | TlsError] = []

    def value[T](path: Path | None, parse: Callable[[Path], T], if_unusable: T, if_missing: T) -> T:
        try:
            return if_missing if path is None or (files.are_optional and _is_missing(path)) else parse(path)
        except (CredentialsError, TlsError) as error:
            problems.append(type(error)(str(error)))  # The original's traceback refers to the file's content.
            return if_unusable

    kept = replace(last, token="", pair=None) if was_rejected else last
    either = files.key if files.key and not _is_missing(files.key) else files.certificate
    return Contents(
        value(files.endpoint, _read_urls, last.urls, last.urls),
        value(files.ca, read_authorities, last.authorities, last.authorities),
        value(files.token, lambda path: _read_token(path, kept.token), last.token, kept.token),
        value(either, lambda _: _read_pair(files, last.pair), last.pair, kept.pair),
        tuple(problems),
    )


def _is_missing(path: Path) -> bool:
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _read_text(path: Path) -> str:
    try:
        return decode_text(pem.read(path), str(path))
    except (TlsError, ValueError) as error:
        raise CredentialsError(str(error)) from None


def _read_urls(path: Path) -> tuple[str, ...]:
    urls: list[str] = []
    for number, line in enumerate(_read_text(path).splitlines(), 1):
        try:
            urls += parse_urls([line])
        except ValueError:
            raise CredentialsError(
                f"line {number} of {path} has something other than the URL of a member; use the form"
                " https://HOST:2379, and separate several URLs with commas or line breaks"
            ) from None
    if not urls:
        raise CredentialsError(f"{path} is empty; write the URL of a member into it, or remove it")
    return tuple(urls)


def _read_token(path: Path, last: str) -> str:
    text = _read_text(path)
    try:
        token = clean_token(text, f"the client token in {path}")
    except ValueError as error:
        raise CredentialsError(str(error)) from None
    if not token:
        raise CredentialsError(f"{path} is empty; write a client token into it, or remove it")
    if _ISSUED_TOKEN.fullmatch(last) and not _ISSUED_TOKEN.fullmatch(token):
        raise CredentialsError(f"the client token in {path} looks incomplete; write the token again")
    return token


def clean_token(text: str, subject: str = "the client token") -> str:
    """Returns the token without a byte-order mark or surrounding whitespace. The result may be empty.

    Raises ValueError if the token cannot be sent in an HTTP header. No error message contains the token.
    """
    # The token often comes from a file through the environment, where Python escapes the bytes that it cannot decode.
    token = decode_text(text.encode(errors="surrogateescape"), subject).strip()
    if len(token.split()) > 1:
        raise ValueError(f"{subject} contains a space or a line break; give exactly one token, on one line")
    if not token.isascii() or not token.isprintable():
        raise ValueError(f"{subject} contains a character that is not visible ASCII; copy the token again")
    return token


def read_authorities(path: Path, *, allow_pipe: bool = False) -> frozenset[bytes]:
    """Returns each certificate in the same layout, so that two files can be compared. Raises TlsError."""
    return _split(pem.certificates(pem.read(path, allow_pipe=allow_pipe), path))


@functools.lru_cache(maxsize=16)
def _split(certificates: bytes) -> frozenset[bytes]:
    bodies = (b"\n".join(re.findall(rb".{1,64}", b"".join(one.split()))) for one in _CERTIFICATE.findall(certificates))
    return frozenset(b"-----BEGIN CERTIFICATE-----\n%s\n-----END CERTIFICATE-----\n" % body for body in bodies)


def _read_pair(files: Files, last: KeyPair | None) -> KeyPair:
    assert files.certificate is not None
    assert files.key is not None
    certificate, key = files.certificate, files.key
    if files.are_optional and _is_missing(certificate):
        raise TlsError(f"the key {key} has no certificate; add {certificate}, or remove the key")
    chain = pem.certificates(pem.read(certificate), certificate)
    if files.are_optional and _is_missing(key):
        if b"PRIVATE KEY-----" not in chain:
            raise TlsError(f"the certificate {certificate} has no key; add {key}, or remove the certificate")
        key = certificate
    pair = KeyPair((certificate, key), (chain, pem.private_key(pem.read(key), key)))
    if pair != last:
        pair.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    return pair
