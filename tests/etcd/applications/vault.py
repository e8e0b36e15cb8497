"""Runs Vault with the guide's storage settings."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
from tests.etcd.applications import installation
from tests.etcd.applications.installation import GUIDE
from tests.etcd.applications.processes import PATIENCE_SECONDS, running, until
from tests.etcd.applications.store import NAMES, three_members
from tests.support import manual
from tests.support.process_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

SERVER = """
disable_mlock = true
api_addr = "http://127.0.0.1:{0}"
cluster_addr = "https://127.0.0.1:{1}"
listener "tcp" {{
  address = "127.0.0.1:{0}"
  cluster_address = "127.0.0.1:{1}"
  tls_disable = true
}}
"""


@contextlib.asynccontextmanager
async def vault(directory: Path, name: str, storage: str) -> AsyncIterator[httpx.AsyncClient]:
    ports = free_ports(2)
    (directory / f"{name}.hcl").write_text(storage + SERVER.format(*ports))
    command = [installation.vault(), "server", f"-config={name}.hcl"]
    url = f"http://127.0.0.1:{ports[0]}/v1/"
    with running(command, directory / name, cwd=directory, env={"HOME": str(directory)}) as server:
        await server.wait_for_line("==> Vault server started! Log data will stream in below:")
        async with httpx.AsyncClient(base_url=url, timeout=PATIENCE_SECONDS, trust_env=False) as http:
            yield http


async def wait_for_status(http: httpx.AsyncClient, path: str, status: int = 200) -> None:
    async def has_status() -> bool:
        return (await http.get(path)).status_code == status

    await until(f"{path} returns {status}", has_status)


async def test_secrets_survive_the_loss_of_leaders_and_of_the_active_server(tmp_path: Path) -> None:
    (create_token,), (settings,) = (manual.code_blocks(GUIDE["Vault"], kind) for kind in ("sh", "hcl"))
    async with three_members(tmp_path) as store:
        storage = store.localize(settings).replace("TOKEN", await store.shell(create_token))
        async with vault(tmp_path, "standby", storage) as standby:
            async with vault(tmp_path, "active", storage) as active:
                keys = (await active.put("sys/init", json={"secret_shares": 1, "secret_threshold": 1})).json()
                for server, health in ((active, 200), (standby, 429)):
                    server.headers["X-Vault-Token"] = keys["root_token"]
                    (await server.put("sys/unseal", json={"key": keys["keys"][0]})).raise_for_status()
                    await wait_for_status(server, "sys/health", health)
                (await active.post("sys/mounts/secret", json={"type": "kv-v2"})).raise_for_status()
                await wait_for_status(active, "secret/config")
                for segments, status in ((10, 200), (20, 500)):
                    response = await active.post("secret/data" + "/abcdefghij" * segments, json={"data": {"a": "b"}})
                    assert (response.status_code, "1536 bytes" in response.text) == (status, status == 500)
                for name in NAMES:
                    async with store.killed_as_leader(name):
                        (await active.post(f"secret/data/{name}", json={"data": {"name": name}})).raise_for_status()
            await wait_for_status(standby, "sys/health")
            await wait_for_status(standby, "secret/config")
            for name in NAMES:
                assert (await standby.get(f"secret/data/{name}")).json()["data"]["data"] == {"name": name}
