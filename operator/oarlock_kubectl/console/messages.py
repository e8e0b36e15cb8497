"""Parses and encodes the few parts of HTTP/1.1 that the console's relay needs. This module is pure."""

import re
from dataclasses import dataclass
from http import HTTPStatus

END_OF_HEAD = b"\r\n\r\n"
_REQUEST_LINE = re.compile(r"([A-Z]+) (/[^\x00- ]*) (HTTP/1\.[01])")
_HEADER_LINE = re.compile(r"([!-9;-~]+):([^\x00\r\n]*)")


@dataclass(frozen=True, slots=True)
class Request:
    """A request without its body. The names of the headers are in lowercase."""

    method: str
    target: str
    headers: tuple[tuple[str, str], ...]
    version: str = "HTTP/1.1"

    def header(self, name: str) -> str:
        """Returns the header's values separated by commas, or an empty string."""
        return ", ".join(value for key, value in self.headers if key == name)

    @property
    def body_bytes(self) -> int | None:
        """The length of the body, or None if the headers do not give it."""
        length = self.header("content-length") or "0"
        is_known = re.fullmatch("[0-9]{1,18}", length) and not self.header("transfer-encoding")
        return int(length) if is_known and not self.header("upgrade") else None

    def encode(self) -> bytes:
        return _encode_head(f"{self.method} {self.target} {self.version}", self.headers)


@dataclass(frozen=True, slots=True)
class Response:
    """A complete response, after which the connection is closed."""

    status: int
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = (("content-type", "text/plain"),)

    def encode(self) -> bytes:
        common = ("content-length", str(len(self.body))), ("cache-control", "no-store"), ("connection", "close")
        line = f"HTTP/1.1 {self.status} {HTTPStatus(self.status).phrase}"
        return _encode_head(line, (*self.headers, *common)) + self.body


def parse_request(head: bytes) -> Request | None:
    """Returns the request whose request line and headers are `head`, or None if they are malformed."""
    first, *lines = head.removesuffix(END_OF_HEAD).decode("latin-1").split("\r\n")
    start, fields = _REQUEST_LINE.fullmatch(first), [_HEADER_LINE.fullmatch(line) for line in lines]
    if start is None or not all(fields):
        return None
    headers = tuple((field[1].lower(), field[2].strip(" \t")) for field in fields if field)
    return Request(start[1], start[2], headers, start[3])


def _encode_head(line: str, headers: tuple[tuple[str, str], ...]) -> bytes:
    return "\r\n".join((line, *(f"{name}: {value}" for name, value in headers))).encode("latin-1") + END_OF_HEAD
