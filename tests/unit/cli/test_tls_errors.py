"""A command that cannot complete a TLS handshake names the real cause."""

import asyncio
import datetime
import socket
import ssl
from pathlib import Path

import httpx
import pytest
from tests.unit.tls.support import listening

from oarlock.cli.dev.ca import DevCa
from oarlock.client.diagnostics import connect_failed
from oarlock.errors import CallError
from oarlock.tls import Mode, client_context_from_file


def failure(port: int, context: ssl.SSLContext) -> CallError:
    url = f"https://127.0.0.1:{port}"
    with pytest.raises(httpx.ConnectError) as caught:
        httpx.get(url, verify=context, trust_env=False, timeout=30)
    return connect_failed(url, caught.value)


@pytest.mark.parametrize(
    ("host", "days", "remedy"),
    [("127.0.0.1", -0.5, "Renew the certificate"), ("m1.example", 5, "Use one of the certificate's names")],
)
async def test_the_ca_file_is_not_blamed_for_dates_or_names(
    tmp_path: Path, host: str, days: float, remedy: str
) -> None:
    files = DevCa(tmp_path, datetime.datetime.now(datetime.UTC)).issue("m1", [host], days)
    async with listening(files, Mode.REQUIRED) as (port, _):
        error = await asyncio.to_thread(failure, port, client_context_from_file(files.authority))
    assert remedy in str(error)
    assert "--ca-file" not in str(error)


async def test_a_connection_that_closes_during_the_handshake_is_not_taken_for_plain_http() -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(65536)
        writer.close()

    async with await asyncio.start_server(close, "127.0.0.1", 0) as server:
        error = await asyncio.to_thread(failure, server.sockets[0].getsockname()[1], client_context_from_file(None))
    assert error.reason == "unreachable"
    assert "http://" not in str(error)


def test_a_handshake_timeout_names_no_source_file() -> None:
    with socket.create_server(("127.0.0.1", 0)) as paused:
        url = f"https://127.0.0.1:{paused.getsockname()[1]}"
        with pytest.raises(httpx.ConnectTimeout) as caught:
            httpx.get(url, trust_env=False, timeout=0.1)
    assert str(connect_failed(url, caught.value)) == f"{url} cannot be reached: The handshake operation timed out"
