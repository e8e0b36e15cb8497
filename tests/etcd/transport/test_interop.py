"""Runs gRPC's interoperability client against the transport, with and without TLS.

These cases of the client are excluded:

* `custom_metadata` needs metadata in the response headers, which etcd's API does not use and `Call` does not offer.
* The cases for Google's credentials, load balancing and load reports need other services.
"""

import asyncio
import datetime
import subprocess
from pathlib import Path

import pytest
from tests.etcd.transport import programs
from tests.etcd.transport.interop_service import METHODS
from tests.support.grpc_server import serving, until
from tests.support.tls_files import read_credentials

from oarlock.api.transport.acceptor import TlsPolicy
from oarlock.cli.dev.ca import DevCa
from oarlock.tls import Mode

pytestmark = pytest.mark.long


CASES = (
    "empty_unary",
    "large_unary",
    "client_streaming",
    "server_streaming",
    "ping_pong",
    "empty_stream",
    "timeout_on_sleeping_server",
    "cancel_after_begin",
    "cancel_after_first_response",
    "status_code_and_message",
    "special_status_message",
    "unimplemented_method",
    "unimplemented_service",
    "rpc_soak",
    "channel_soak",
)
GENEROUS_SOAK_LIMITS = ("--soak_per_iteration_max_acceptable_latency_ms=60000", "--soak_overall_timeout_seconds=60")


@pytest.fixture(scope="module")
def client() -> Path:
    return programs.interop_client()


async def run(client: Path, port: int, case: str, *options: str) -> subprocess.CompletedProcess[str]:
    command = [client, "--server_host=127.0.0.1", f"--server_port={port}", f"--test_case={case}"]
    command += [*GENEROUS_SOAK_LIMITS, *options]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=120, env={})


@pytest.mark.parametrize("tls", [False, True], ids=["plaintext", "tls"])
@pytest.mark.parametrize("case", CASES)
async def test_interoperability_case_passes(client: Path, tmp_path: Path, case: str, tls: bool) -> None:
    policy, options = None, []
    if tls:
        files = DevCa(tmp_path, datetime.datetime.now(datetime.UTC)).issue("member", ["127.0.0.1"])
        credentials = read_credentials(files)
        policy = TlsPolicy(Mode.REQUIRED, lambda: credentials.client_port)
        options = ["--use_tls", "--use_test_ca", f"--ca_file={files.authority}"]
    async with serving(policy, METHODS) as server:
        result = await run(client, server.port, case, *options)
        assert result.returncode == 0, result.stderr
        await until(lambda: not server.connections)
        assert "malformed" not in server.rejected_calls | server.rejected_connections


async def test_client_fails_without_the_service(client: Path) -> None:
    async with serving() as server:
        result = await run(client, server.port, "empty_unary")
        assert result.returncode != 0
        assert "code = Unimplemented desc = oarlock: unknown method" in result.stderr
