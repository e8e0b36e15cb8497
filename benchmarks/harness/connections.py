"""Opens thousands of raw connections to members. An HTTP client library would use more CPU than the members do."""

import asyncio
import socket
from collections.abc import Callable, Iterable
from typing import Any

import httpx


class Connection(asyncio.Protocol):
    """A connection that passes all received data to the callback `on_data`."""

    def __init__(self, on_data: Callable[[bytes], None] = lambda _: None) -> None:
        self.on_data = on_data
        self.transport: Any = None
        self.lost = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.on_data(data)

    def connection_lost(self, error: Exception | None) -> None:
        self.lost = True


async def connect(url: str, on_data: Callable[[bytes], None] = lambda _: None) -> Connection:
    address = httpx.URL(url)
    loop, client = asyncio.get_running_loop(), socket.socket()
    client.setblocking(False)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)  # The buffer fills quickly if the client stalls.
    await loop.sock_connect(client, (address.host, address.port))
    _, connection = await loop.create_connection(lambda: Connection(on_data), sock=client)
    return connection


async def watchers(urls: list[str], count: int, template: str, on_data: Callable[[bytes], None]) -> list[Connection]:
    """Opens `count` watches, spread over `urls`. `template` is the query string, with {} for the watcher's number."""
    opened: list[Connection] = []
    for start in range(0, count, 200):
        some = await asyncio.gather(
            *[connect(urls[n % len(urls)], on_data) for n in range(start, min(start + 200, count))]
        )
        for number, one in enumerate(some, start):
            query = template.format(number)
            one.transport.write(
                f"GET /v1/watch?{query} HTTP/1.1\r\nhost: m\r\naccept: application/x-ndjson\r\n\r\n".encode()
            )
        opened += some
    return opened


def close(connections: Iterable[Connection]) -> None:
    for one in connections:
        one.transport.abort()
