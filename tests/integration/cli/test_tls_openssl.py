"""`oarlock member add` with certificates from the `openssl` command: it works, or it names the cause."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest
from tests.support.openssl_certificates import NAMES, plain_ca, signed
from tests.support.process_cluster import PROGRAM, ProcessCluster

from oarlock.tls import TlsFiles, client_context_from_file

SERVER_ONLY = "extendedKeyUsage = serverAuth"


def options(files: TlsFiles) -> list[str]:
    return ["--tls-cert", str(files.certificate), "--tls-key", str(files.key), "--tls-ca", str(files.authority)]


@asynccontextmanager
async def leader_and_newcomer(root: Path, leader: TlsFiles, newcomer: TlsFiles) -> AsyncIterator[ProcessCluster]:
    running = ProcessCluster(root, options(leader), ca_file=leader.authority)
    await running.http.aclose()
    running.http = httpx.AsyncClient(
        verify=client_context_from_file(leader.authority), trust_env=False, headers=running.http.headers
    )
    try:
        await running.begin("a")
        running.options = options(newcomer)
        running.add("b")
        await running.answering("b")
        yield running
    finally:
        await running.close()


async def add(running: ProcessCluster, ca: Path, *more: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *PROGRAM, "--ca-file", str(ca), "member", "add", running.members["b"].peer_url]
    command += ["--peer", running.members["a"].peer_url, "--token-file", str(running.token_file), *more]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=150)
    done.stderr = " ".join(done.stderr.split())
    return done


@pytest.mark.long
async def test_a_cluster_forms_with_a_plain_openssl_ca(tmp_path: Path) -> None:
    ca = plain_ca(tmp_path)
    async with leader_and_newcomer(tmp_path, signed(ca, "a", NAMES), signed(ca, "b", NAMES)) as running:
        done = await add(running, ca)
        assert done.returncode == 0, done.stderr
        assert "warning" not in done.stderr
        assert (await running.http.put(f"{running.members['b'].client_url}/v1/kv/k", content=b"v")).status_code == 201


@pytest.mark.long
async def test_member_add_names_a_server_only_certificate_of_the_leader(tmp_path: Path) -> None:
    ca = plain_ca(tmp_path)
    leader = signed(ca, "a", NAMES, SERVER_ONLY)
    async with leader_and_newcomer(tmp_path, leader, signed(ca, "b", NAMES)) as running:
        done = await add(running, ca)
        assert done.returncode != 0
        assert f"{leader.certificate} lacks the extended key usage clientAuth" in done.stderr
        assert "certificate_unusable" in [line["event"] for line in running.members["a"].log_lines()]


@pytest.mark.long
async def test_member_add_names_a_server_only_certificate_of_the_new_member(tmp_path: Path) -> None:
    ca = plain_ca(tmp_path)
    newcomer = signed(ca, "b", NAMES, SERVER_ONLY)
    async with leader_and_newcomer(tmp_path, signed(ca, "a", NAMES), newcomer) as running:
        done = await add(running, ca, "--learner")
        assert f"{newcomer.certificate} lacks the extended key usage clientAuth" in done.stderr
