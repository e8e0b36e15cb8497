"""Defines the errors that Oarlock raises inside a user's command, query or migration."""

from oarlock.errors import Error


class VersionNotActive(Error):
    """The call needs a version of the class that is not active yet. It can be retried after the rolling update.

    The code is `not_ready` if the call only has to wait until the member has checked an index.
    """

    def __init__(self, message: str, code: str = "version_not_in_force") -> None:
        super().__init__(message, code=code, retryable=True, status=503)


class CannotStore(ValueError):
    """A command's result, or a row or a timer that it wrote, cannot be encoded.

    The error message is returned to the client. It names the field that failed, but never includes a row's content.
    """


class IndexMismatch(RuntimeError):
    """The entries of an index differ from the results of its function. The message is returned to the client."""


class NotReplicated(TypeError):
    """A command, a query or a migration has changed a class attribute. The message is returned to the client."""


class CannotActivate(Exception):
    """The state is incompatible with a new version of the class. The error message ends with the remedy."""
