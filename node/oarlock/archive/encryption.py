"""Encrypts and decrypts objects in the age format. The package pyrage is needed only if keys are given."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, BinaryIO

from oarlock.archive.errors import ArchiveError, Unusable


def _pyrage() -> Any:
    try:
        import pyrage
    except ModuleNotFoundError:
        raise ArchiveError("encryption needs the package pyrage: install Oarlock with the extra `archive`") from None
    return pyrage


def parse_recipients(keys: Sequence[str]) -> list[Any]:
    """Raises ArchiveError. Its message omits the key, which may be a private key that was given by mistake."""
    try:
        return [_pyrage().x25519.Recipient.from_str(key.strip()) for key in keys]
    except _pyrage().RecipientError:
        raise ArchiveError(
            "a key to encrypt to is not valid: give the public key that `age-keygen` prints, which starts with age1"
        ) from None


def parse_identities(data: bytes) -> list[Any]:
    """Returns the private keys in an identity file. Raises ArchiveError."""
    text = data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", errors="replace")
    keys = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    try:
        return [_pyrage().x25519.Identity.from_str(key) for key in keys or [""]]
    except _pyrage().IdentityError:
        raise ArchiveError(
            "the identity file is not valid: give a file from `age-keygen`, whose keys start with AGE-SECRET-KEY-1"
        ) from None


def encrypt(source: BinaryIO, target: BinaryIO, keys: Sequence[str]) -> None:
    """Raises ArchiveError or OSError."""
    try:
        _pyrage().encrypt_io(source, target, parse_recipients(keys))
    except _pyrage().EncryptError as error:
        raise ArchiveError(f"the encryption failed: {error}") from None


def decrypt(source: BinaryIO, target: BinaryIO, identities: Sequence[Any]) -> None:
    try:
        _pyrage().decrypt_io(source, target, list(identities))
    except (_pyrage().DecryptError, OSError) as error:  # The library reports a damaged payload as an OSError.
        if isinstance(error, OSError) and error.errno:
            raise
        raise Unusable(
            f"it cannot be decrypted with the given identity ({error}). First check that `age-keygen -y IDENTITY_FILE`"
            " prints a public key that the archiver used"
        ) from None
