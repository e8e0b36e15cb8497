"""Defines the errors of an archive. Their messages are shown to the user."""


class ArchiveError(Exception):
    """An operation on an archive cannot be completed."""


class Unusable(ArchiveError):
    """An object is damaged, missing or cannot be decrypted. Other objects may still lead to the requested point."""


class EncryptionRequired(Exception):
    """An archiver without a key would add readable objects to an encrypted archive. No retry can remedy that."""

    def __init__(self, location: str) -> None:
        super().__init__(
            f"the archive {location} has encrypted objects, so nothing unencrypted is added to it: give its public key"
            " with --encrypt-to. To continue without encryption, add --end-encryption, or use a new location"
        )


class UncertainTime(ArchiveError):
    """A clock was wrong, so the archive cannot tell which writes preceded a time."""

    def __init__(self, reason: str, remedy: str) -> None:
        super().__init__(f"{reason}: {remedy}")
        self.reason = reason
