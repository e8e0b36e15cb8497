"""Defines the errors that Oarlock raises inside a user's command, query or migration."""

from __future__ import annotations

from oarlock.errors import Error


class VersionNotActive(Error):
    """The call needs a version of the class that is not active yet. It can be retried after the rolling update."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="version_not_in_force", retryable=True, status=503)


class CannotStore(ValueError):
    """A command's result, or a row or a timer that it wrote, cannot be encoded.

    The error message is returned to the client. It names the field that failed, but never includes a row's content.
    """


class CannotActivate(Exception):
    """The state is incompatible with a new version of the class. The error message ends with the remedy."""
