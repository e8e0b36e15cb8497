"""Runs Traefik's etcd provider with the guide's configuration. A member's metrics port is the routed service."""

from functools import partial
from pathlib import Path

import httpx
import pytest
from tests.etcd.applications import installation
from tests.etcd.applications.installation import GUIDE
from tests.etcd.applications.processes import until
from tests.etcd.applications.store import NAMES, three_members
from tests.integration.support.proxies import TRAEFIK_OFFLINE, listening
from tests.support import manual
from tests.support.process_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


async def test_routes_follow_their_keys_while_each_leader_is_down(tmp_path: Path) -> None:
    (create_token, put_route), (config,) = (manual.code_blocks(GUIDE["Traefik"], kind) for kind in ("sh", "yaml"))
    async with three_members(tmp_path) as store, httpx.AsyncClient(trust_env=False, timeout=30) as http:
        (port,), token = free_ports(1), await store.shell(create_token)
        config = store.localize(config.replace(":8000", f":{port}")).replace("TOKEN", token)
        (tmp_path / "traefik.yml").write_text(TRAEFIK_OFFLINE + config)

        async def is_routed(host: str) -> bool:
            return (await http.get(f"http://127.0.0.1:{port}/healthz/live", headers={"host": host})).text == "ok\n"

        async def route(host: str, member: str) -> None:
            service = store.cluster.members[member].ops_url
            await store.shell(put_route.replace("http://127.0.0.1:9000", service).replace("app.test", host))
            await until(f"Traefik routes {host}", partial(is_routed, host))

        with listening([installation.traefik(), "--configFile=traefik.yml"], tmp_path, port):
            await route("app.test", "a")
            for number, name in enumerate(NAMES):
                async with store.killed_as_leader(name):
                    await route(f"{name}.test", NAMES[number - 1])
            assert not await is_routed("app.test")
