"""Reads certificates and private keys from PEM files, and explains why a file cannot be used.

Invariants:

* Layout does not matter: indentation, line endings, byte order marks and text between the blocks are ignored.
* An incomplete or damaged block is an error. It is never skipped, because the file may be half written.
* An error names the file and the cause, and never quotes the content.
"""

from __future__ import annotations

import base64
import codecs
import contextlib
import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

MAX_BYTES: Final = 8 << 20
"""The size limit for a file. For comparison, an operating system's complete CA bundle is about 250 kB."""

_BEGIN: Final = re.compile(r"^[^\S\n]*-----BEGIN ([A-Z0-9 ]+)-----", re.MULTILINE)
_BINARY: Final = re.compile(rb"\x30([\x80-\x83]|.\x02\x01)", re.DOTALL)
_CERTIFICATES: Final = ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE")
_KEYS: Final = tuple(f"{kind}PRIVATE KEY" for kind in ("", "RSA ", "EC ", "DSA ", "ENCRYPTED "))
_OTHER_CONTENT: Final = {
    "CERTIFICATE REQUEST": "a certificate signing request",
    "OPENSSH PRIVATE KEY": "a key in OpenSSH's format",
    "PRIVATE KEY": "a private key",
    "PUBLIC KEY": "a public key",
    "CERTIFICATE": "a certificate",
    "PKCS7": "a PKCS #7 bundle; convert it with `openssl pkcs7 -print_certs`",
}
"""Descriptions of unexpected blocks, keyed by the suffix of the block's label. The first match is used."""


class TlsError(Exception):
    """A certificate, key or CA file cannot be used. The message names the file and the cause."""


class _Block(NamedTuple):
    label: str
    body: str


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


def certificates(data: bytes, name: object) -> bytes:
    """Returns the certificates in `data` as canonical PEM. `name` identifies the file in errors. Raises TlsError."""
    blocks = _parse_blocks(data, name)
    found = [block for block in blocks if block.label in _CERTIFICATES]
    if not found:
        raise TlsError(f"{name} does not contain a PEM certificate: {_describe_content(data, blocks, 'x509')}")
    return b"".join(_encode_block(block, name) for block in found)


def private_key(data: bytes, name: object) -> bytes:
    """Returns the first private key in `data` as canonical PEM. Raises TlsError if it is unusable or encrypted."""
    blocks = _parse_blocks(data, name)
    key = next((block for block in blocks if block.label in _KEYS), None)
    if key is None:
        raise TlsError(f"{name} does not contain a PEM private key: {_describe_content(data, blocks, 'pkey')}")
    if key.label.startswith("ENCRYPTED") or "Proc-Type:" in key.body:
        raise TlsError(
            f"{name} is encrypted with a password, which is not supported; decrypt it with `openssl pkey -in FILE`"
        )
    return _encode_block(key, name)


@contextlib.contextmanager
def as_file(data: bytes) -> Iterator[str]:
    """Yields a path from which `data` can be read once. `ssl` needs a path to load a key. Raises OSError.

    The path normally refers to a pipe, which keeps the key off the disk and works on a read-only file system. If a pipe
    cannot be used, the path refers to a temporary file.
    """
    reader, writer = os.pipe()
    try:
        try:
            os.set_blocking(writer, False)
            fits = os.write(writer, data) == len(data)
        finally:
            os.close(writer)
        if fits and os.access(path := f"/dev/fd/{reader}", os.R_OK):
            yield path
            return
    finally:
        os.close(reader)
    import tempfile  # It is imported here because it is rarely needed and every command imports this module.

    with tempfile.NamedTemporaryFile() as file:
        file.write(data)
        file.flush()
        yield file.name


def _parse_blocks(data: bytes, name: object) -> list[_Block]:
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = data.decode("utf-16" if is_utf16 else "utf-8", "replace").replace("\ufeff", "").replace("\r", "\n")
    # If files without a final newline are concatenated, an END marker and a BEGIN marker share one line.
    text = re.sub(r"-----[^\S\n]?-----BEGIN ", "-----\n-----BEGIN ", text)
    _, *parts = _BEGIN.split(text)
    if not parts and _BINARY.match(data):
        return []  # Its last bytes may look like the start of a BEGIN line.
    blocks = []
    for label, rest in zip(parts[::2], parts[1::2], strict=True):
        body, end, _ = rest.partition(f"-----END {label}-----")
        if not end:
            raise TlsError(f"{name} is incomplete: its {label} block has no END line; it may be half written")
        blocks.append(_Block(label, body))
    last_line = text.rpartition("\n")[2]
    if last_line and "-----BEGIN ".startswith(last_line[:11]) and "-----END " not in last_line:
        raise TlsError(f"{name} is incomplete: it ends within a BEGIN line; it may be half written")
    return blocks


def _encode_block(block: _Block, name: object) -> bytes:
    if "\\n" in block.body:
        raise TlsError(f"{name} has the two characters \\n instead of line breaks; replace them with real line breaks")
    try:
        der = base64.b64decode("".join(block.body.split()), validate=True)
    except ValueError:
        raise TlsError(f"{name} is damaged: its {block.label} block is not valid base64") from None
    lines = re.findall(".{1,64}", base64.b64encode(der).decode())
    return "\n".join([f"-----BEGIN {block.label}-----", *lines, f"-----END {block.label}-----\n"]).encode()


def _describe_content(data: bytes, blocks: list[_Block], converter: str) -> str:
    """Describes the content of a file that lacks the expected PEM block, for use in an error message."""
    if blocks:
        label = blocks[0].label
        known = (description for end, description in _OTHER_CONTENT.items() if label.endswith(end))
        return f"it contains {next(known, f'a block labeled {label}')}"
    if not data.strip():
        return "the file is empty"
    if _BINARY.match(data):
        return f"it is binary (DER or PKCS #12); convert it with `openssl {converter} -inform DER` or `openssl pkcs12`"
    if data.lstrip().startswith(b"LS0tLS1CRUdJT"):
        return "it is PEM encoded in base64, as in a Kubernetes Secret; decode it with `base64 -d`"
    return "no line starts with -----BEGIN"
