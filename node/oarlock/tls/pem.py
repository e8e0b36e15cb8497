"""Reads certificates and private keys from PEM files. OpenSSL parses them.

Invariants:

* An incomplete or damaged certificate is an error. It is never skipped, because the file may be half written.
* An error names the file and the cause, and never quotes the content.
"""

import os
import re
import ssl
import stat
from functools import lru_cache
from pathlib import Path
from typing import Final

from oarlock.base.text import decode_text

MAX_BYTES: Final = 8 << 20
"""The size limit for a file. For comparison, an operating system's complete CA bundle is about 250 kB."""

_SKIPPED: Final = re.compile(r"^(?!-----BEGIN (?!TRUSTED)[A-Z0-9 ]+-----[ \t\r]*$).*-----BEGIN", re.MULTILINE)
"""Matches the first line of a block that OpenSSL would ignore without an error."""


class TlsError(Exception):
    """A certificate, key or CA file cannot be used. The message names the file and the cause."""


def read(path: Path, *, allow_pipe: bool = False) -> bytes:
    """Returns a file's content. Raises TlsError.

    `path` may be a pipe only if `allow_pipe` is True. Reading a pipe can block.
    """
    flags = 0 if allow_pipe else os.O_NONBLOCK
    try:
        with open(path, "rb", opener=lambda name, mode: os.open(name, mode | flags | os.O_NOCTTY)) as file:
            kind = os.fstat(file.fileno()).st_mode
            if not stat.S_ISREG(kind) and not (allow_pipe and stat.S_ISFIFO(kind)):
                description = "a pipe" if stat.S_ISFIFO(kind) else "a device"
                raise TlsError(f"{path} is {description}; use a regular file, which can be read again when it changes")
            data = file.read(MAX_BYTES + 1)
    except OSError as e:
        raise TlsError(f"{path} cannot be read: {e.strerror}") from None
    if len(data) > MAX_BYTES:
        raise TlsError(f"{path} is larger than {MAX_BYTES >> 20} MiB, so it is not a certificate or key file")
    return data


@lru_cache(maxsize=1024)
def certificates(data: bytes, name: object) -> bytes:
    """Returns `data` as ASCII, if OpenSSL loads all its certificates. `name` identifies the file. Raises TlsError.

    The result still has the file's other blocks, which may include a private key.
    """
    text = _decode(data, name, "certificate")
    try:
        # `cryptography` cannot do this check, because it ignores a certificate that is cut off.
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except ssl.SSLError:
        raise TlsError(f"{name} is incomplete, or contains a certificate that is damaged") from None
    return text.encode()


def private_key(data: bytes, name: object) -> bytes:
    """Returns `data` as ASCII. Raises TlsError if it has no private key, or if OpenSSL would prompt for a password."""
    text = _decode(data, name, "private key")
    if "ENCRYPTED PRIVATE KEY" in text or "4,ENCRYPTED" in text:
        raise TlsError(
            f"{name} is encrypted with a password, which is not supported; decrypt it with `openssl pkey -in FILE`"
        )
    return text.encode()


def _decode(data: bytes, name: object, kind: str) -> str:
    """Returns ASCII text that ends with a line break, so that the texts of several files can be joined."""
    missing = f"{name} does not contain a PEM {kind}"
    try:
        text = decode_text(data, "it").encode("ascii", "ignore").decode()  # `ssl` takes only ASCII, even in comments.
    except ValueError as error:
        raise TlsError(f"{missing}: {error}. If it is DER or PKCS #12, convert it to PEM") from None
    if f"{kind.upper()}-----" not in text:
        raise TlsError(f"{missing}: it has no line such as -----BEGIN {kind.upper()}-----")
    if skipped := _SKIPPED.search(text):
        line = text.count("\n", 0, skipped.start()) + 1
        raise TlsError(
            f"{name} has a block that OpenSSL would ignore, in line {line}; the block's first line must consist only of"
            f" a marker such as -----BEGIN {kind.upper()}-----, without indentation, and end with LF or CRLF"
        )
    return f"{text}\n"
