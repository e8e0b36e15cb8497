"""Encrypts and decrypts objects in the age format. The package pyrage is needed only if keys are given.

Details of safety rule 54 (archives):

* File errors are recorded outside the encryption library, which discards some.
"""

from collections.abc import Callable, Sequence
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


def parse_identities(text: str, subject: str) -> list[Any]:
    """Returns the private keys in an identity file, which errors call `subject`. Raises ArchiveError."""
    keys = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    try:
        return [_pyrage().x25519.Identity.from_str(key) for key in keys or [""]]
    except _pyrage().IdentityError:
        raise ArchiveError(
            f"{subject} is not valid: give a file from `age-keygen`, whose keys start with AGE-SECRET-KEY-1"
        ) from None


class _Streams:
    """Stands between pyrage and two files, because pyrage discards an error of its last write, and rewords others."""

    def __init__(self, source: BinaryIO, target: BinaryIO) -> None:
        self._source, self._target = source, target
        self._errors: list[BaseException] = []

    def convert(self, function: Callable[..., None], keys: Sequence[Any]) -> None:
        """Calls a function of pyrage. Raises the first error of either file, whatever pyrage has made of it."""
        try:
            function(self, self, list(keys))
        finally:
            if self._errors:
                raise self._errors[0] from None

    def read(self, size: int = -1) -> bytes:
        return self._call(self._source.read, size)

    def write(self, data: bytes) -> int:
        return self._call(self._target.write, data)

    def flush(self) -> None:
        self._call(self._target.flush)

    def _call[T](self, method: Callable[..., T], *arguments: object) -> T:
        try:
            return method(*arguments)
        except BaseException as error:  # A signal's exception must not be lost either.
            self._errors.append(error)
            raise


def encrypt(source: BinaryIO, target: BinaryIO, keys: Sequence[str]) -> None:
    """Raises ArchiveError or OSError."""
    try:
        _Streams(source, target).convert(_pyrage().encrypt_io, parse_recipients(keys))
    except _pyrage().EncryptError as error:
        raise ArchiveError(f"the encryption failed: {error}") from None


def decrypt(source: BinaryIO, target: BinaryIO, identities: Sequence[Any]) -> None:
    """Raises ArchiveError or OSError."""
    try:
        _Streams(source, target).convert(_pyrage().decrypt_io, identities)
    except (_pyrage().DecryptError, OSError) as error:  # The library reports a damaged payload as an OSError.
        if isinstance(error, OSError) and error.errno:
            raise
        raise Unusable(
            f"it cannot be decrypted with the given identity ({error}). First check that `age-keygen -y IDENTITY_FILE`"
            " prints a public key that the archiver used"
        ) from None
