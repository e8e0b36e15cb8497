"""Provides an HTTP client that needs a tenth of httpx's CPU time, so that the load does not starve the members.

It sends one request at a time, and reuses the connection while the address stays the same.
"""

import asyncio
import json
import ssl
from collections.abc import Callable
from types import TracebackType
from typing import Any, NamedTuple, Self
from urllib.parse import urlsplit

import httptools

CONNECT_SECONDS = 1.0


class Credentials(NamedTuple):
    context: ssl.SSLContext | None = None  # for https URLs
    host: str = ""  # the name that the member's certificate must have
    token: str = ""

    @property
    def headers(self) -> dict[str, str]:
        return {"authorization": f"Bearer {self.token}"} if self.token else {}


ANONYMOUS = Credentials()


class NotSent(Exception):
    """The connection attempt failed, so no member received the request."""


class Lost(Exception):
    """The request was sent, but no complete response arrived in time."""


class Response(NamedTuple):
    status_code: int
    headers: dict[str, str]  # names in lower case
    content: bytes

    @property
    def text(self) -> str:
        return self.content.decode("utf-8", "replace")

    def json(self) -> Any:
        return json.loads(self.content)


class _Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self.response: asyncio.Future[Response] | None = None
        self.transport: asyncio.Transport
        self._begin()

    def _begin(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._headers: dict[str, str] = {}
        self._body = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # of a socket

    def data_received(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._end(Lost(str(error)))
            self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._end(Lost(type(error).__name__ if error else "closed"))

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_body(self, body: bytes) -> None:
        self._body += body

    def on_message_complete(self) -> None:
        if not self._parser.should_keep_alive():
            self.transport.close()
        self._end(Response(self._parser.get_status_code(), self._headers, self._body))
        self._begin()

    def _end(self, result: Response | Lost) -> None:
        waiting, self.response = self.response, None
        if waiting is None or waiting.done():
            return
        if isinstance(result, Lost):
            waiting.set_exception(result)
        else:
            waiting.set_result(result)


class LoadClient:
    """`async with LoadClient(seconds) as http: await http.request("GET", url)`.

    `credentials` is called for each request, so that a test can replace the token and the CA during a run.
    """

    def __init__(self, seconds: float, credentials: Callable[[], Credentials] = lambda: ANONYMOUS) -> None:
        self._seconds, self._credentials = seconds, credentials
        self._address, self._connection = ("", 0), _Connection()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()

    async def request(
        self, method: str, url: str, content: bytes = b"", headers: dict[str, str] | None = None
    ) -> Response:
        """Raises NotSent and Lost."""
        parts, credentials = urlsplit(url), self._credentials()
        address = parts.hostname or "", parts.port or 80
        if address != self._address or self._connection.transport.is_closing():
            await self._connect(address, credentials if parts.scheme == "https" else ANONYMOUS)
        lines = [
            f"{method} {parts.path or '/'}{'?' if parts.query else ''}{parts.query} HTTP/1.1",
            f"host: {parts.netloc}",
        ]
        headers = {"content-length": str(len(content)), **credentials.headers, **(headers or {})}
        lines += [f"{name}: {value}" for name, value in headers.items()]
        connection = self._connection
        connection.response = response = asyncio.get_running_loop().create_future()
        connection.transport.write("\r\n".join([*lines, "", ""]).encode("latin-1") + content)
        try:
            async with asyncio.timeout(self._seconds):
                return await response
        except TimeoutError:
            raise Lost("timeout") from None
        finally:
            if not response.done() or response.cancelled() or response.exception() is not None:
                self._close()

    async def _connect(self, address: tuple[str, int], credentials: Credentials) -> None:
        self._close()
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                _, self._connection = await asyncio.get_running_loop().create_connection(
                    _Connection, *address, ssl=credentials.context, server_hostname=credentials.host or None
                )
        except (OSError, TimeoutError) as error:
            raise NotSent(type(error).__name__) from None
        self._address = address

    def _close(self) -> None:
        if self._address != ("", 0):
            self._connection.transport.abort()
            self._address = ("", 0)
