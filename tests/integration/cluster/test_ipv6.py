"""Members whose URLs, certificates and advertised addresses are all IPv6 form a cluster."""

import datetime
import pathlib
import socket

import pytest
from tests.support.process_cluster import ProcessCluster

from oarlock.cli.dev.ca import DevCa
from oarlock.client import AsyncClient

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this kernel has no IPv6")]


async def test_members_replicate_over_tls_at_ipv6_addresses(tmp_path: pathlib.Path) -> None:
    files = DevCa(tmp_path, datetime.datetime.now(datetime.UTC)).issue("members", ["::1"])
    options = [f"--tls-cert={files.certificate}", f"--tls-key={files.key}", f"--tls-ca={files.authority}"]
    running = ProcessCluster(tmp_path, [*options, "--advertise-ip=[0:0::1]"], ca_file=files.authority)
    running.host = "[::1]"
    try:
        await running.begin("a", "b", "c")
        for name, member in running.members.items():
            assert (await running.status(name))["certificate"]["problems"] == []
            async with AsyncClient(member.client_url, timeout=30, ca_file=str(files.authority)) as client:
                await client.put(name, "1")
                assert (await client.list(""))[0].key == "a"
    finally:
        await running.close()
