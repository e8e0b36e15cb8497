"""Parses the text of obstore's exceptions, which have no structured fields. This module is pure."""

from __future__ import annotations

import html
import re
from dataclasses import dataclass

MAX_CHARACTERS = 500


@dataclass(frozen=True, slots=True)
class S3Error:
    """An S3 error. `status` is 0 if there was no HTTP response. `code` is empty if there was no S3 error document."""

    status: int
    code: str
    message: str
    method: str = ""

    def __str__(self) -> str:
        if not self.code:
            return self.message
        request = f"{self.method} failed with " if self.method else ""
        status = f" (HTTP {self.status})" if self.status else ""
        return f"{request}{self.code}{status}{f': {self.message}' if self.message else ''}"

    @property
    def no_such_object(self) -> bool:
        """True if this error means that the object is missing.

        The HTTP status 404 alone is not enough, because a missing bucket also causes a 404. Some servers also return
        404 for an unknown access key ID.
        """
        return self.status == 404 and self.code in ("", "NoSuchKey", "NotFound")

    def rejects(self, *feature: str) -> bool:
        """Returns True if this error suggests that the store does not support a request header.

        `feature` lists the lowercase words that an error message about that header would contain.
        """
        if self.status == 501 or self.code in ("NotImplemented", "InvalidArgument"):
            return True
        return self.status == 400 and any(word in f"{self.code} {self.message}".lower() for word in feature)


def parse(error: Exception) -> S3Error:
    text, _, debug = (str(error) or type(error).__name__).partition("\n\nDebug source:")
    status = _find_first_match(r"status code: (\d{3})", text)
    code = _find_first_match(r"<Code>(.*?)</Code>", text)
    message = html.unescape(_find_first_match(r"<Message>(.*?)</Message>", text))
    if not code:  # Only the debug text contains the cause of a failed connection.
        cause = _find_first_match(r"(InvalidCertificate\(\s*\w+)", debug).replace("(", ": ") or _find_first_match(
            r'(?:message|error): "(.*?)"', debug
        )
        message = f"{text}: {cause}" if cause and cause not in text else text
    message = " ".join(message.split())[:MAX_CHARACTERS]
    return S3Error(int(status or 0), code, message, _find_first_match(r"performing ([A-Z]+) ", text))


def _find_first_match(pattern: str, text: str) -> str:
    match = re.search(pattern, text, re.DOTALL)
    return match[1] if match else ""
