"""Relays the browser's connections to a member, and injects faults that Playwright's routes cannot produce."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import httpx

PIECE_BYTES = 1 << 16


class FaultyProxy:
    """A fault applies to the requests that start with certain bytes, such as `b"PUT "`.

    The next request that matches `lose_response_to` reaches the member, but the connection closes instead of carrying
    the response. Any other request that matches an entry of `responses` gets that entry's bytes as its response.
    """

    def __init__(self, member_url: str) -> None:
        self.url = ""
        self.lose_response_to: bytes | None = None
        self.responses: dict[bytes, bytes] = {}
        self._member = httpx.URL(member_url)

    async def relay(self, browser: asyncio.StreamReader, to_browser: asyncio.StreamWriter) -> None:
        member, to_member = await asyncio.open_connection(self._member.host, self._member.port)
        loses_response = False

        async def copy_responses() -> None:
            with contextlib.closing(to_browser), contextlib.suppress(OSError):
                while (piece := await member.read(PIECE_BYTES)) and not loses_response:
                    to_browser.write(piece)

        copying = asyncio.create_task(copy_responses())
        with contextlib.closing(to_member), contextlib.suppress(OSError):
            while piece := await browser.read(PIECE_BYTES):
                response = next((one for start, one in self.responses.items() if piece.startswith(start)), None)
                if self.lose_response_to and piece.startswith(self.lose_response_to):
                    self.lose_response_to, loses_response = None, True
                elif response is not None:
                    to_browser.write(response)
                    if b"connection: close" in response:
                        break
                    continue
                to_member.write(piece)
        await copying


@contextlib.asynccontextmanager
async def faulty_proxy(member_url: str) -> AsyncIterator[FaultyProxy]:
    proxy = FaultyProxy(member_url)
    with contextlib.closing(await asyncio.start_server(proxy.relay, "127.0.0.1", 0)) as server:
        proxy.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield proxy
