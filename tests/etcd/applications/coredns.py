"""Runs CoreDNS with the guide's Corefile, and queries it with dig."""

import json
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.etcd.applications import installation
from tests.etcd.applications.installation import GUIDE
from tests.etcd.applications.processes import running, until
from tests.etcd.applications.store import NAMES, Store, three_members
from tests.support import manual
from tests.support.process_cluster import free_ports

pytestmark = pytest.mark.timeout(900)

GUIDE_PORT = "1053"


@dataclass(frozen=True)
class Dns:
    store: Store
    port: str

    async def put(self, name: str, address: str, *flags: str) -> None:
        record = json.dumps({"host": address})
        await self.store.shell(f"etcdctl put /skydns/test/example/{name} '{record}' {' '.join(flags)}")

    async def grant(self, ttl_seconds: int) -> str:
        return (await self.store.shell(f"etcdctl lease grant {ttl_seconds}")).split()[1]

    async def resolve(self, name: str) -> tuple[str, dict[str, int]]:
        """Sends one query without retries. Returns the status, and the TTL of each address."""
        output = await self.store.shell(f"dig @127.0.0.1 -p {self.port} +tries=1 +timeout=20 {name}.example.test")
        records = re.findall(r"^\S+\s+(\d+)\s+IN\s+A\s+(\S+)$", output, re.MULTILINE)
        return re.findall(r"status: (\w+)", output)[0], {address: int(ttl) for ttl, address in records}


@pytest.fixture
async def dns(tmp_path: Path) -> AsyncIterator[Dns]:
    (create_token,), (corefile,) = (manual.code_blocks(GUIDE["CoreDNS"], kind) for kind in ("sh", "text"))
    async with three_members(tmp_path) as store:
        port, token = str(free_ports(1)[0]), await store.shell(create_token)
        (tmp_path / "Corefile").write_text(store.localize(corefile.replace(GUIDE_PORT, port)).replace("TOKEN", token))
        with running([installation.coredns()], tmp_path / "coredns", cwd=tmp_path, env={}) as server:
            await server.wait_for_line(f"example.test.:{port} on 127.0.0.1")
            yield Dns(store, port)
            server.check_running()


async def test_record_of_the_guide_resolves_and_follows_changes(dns: Dns) -> None:
    (session,) = manual.code_blocks(GUIDE["CoreDNS"], "console")
    for command, output in re.findall(r"^\$ (.*)\n(.*)$", session, re.MULTILINE):
        assert await dns.store.shell(command.replace(GUIDE_PORT, dns.port)) == output
    assert await dns.resolve("web") == ("NOERROR", {"192.0.2.10": 300})
    await dns.put("web", "192.0.2.11")
    assert await dns.resolve("web") == ("NOERROR", {"192.0.2.11": 300})
    await dns.store.shell("etcdctl del /skydns/test/example/web")
    assert await dns.resolve("web") == ("NXDOMAIN", {})


async def test_record_disappears_when_its_lease_expires(dns: Dns) -> None:
    async def only_one_remains() -> bool:
        return await dns.resolve("web") == ("NOERROR", {"192.0.2.1": 300})

    await dns.put("web/permanent", "192.0.2.1")
    await dns.put("web/leased", "192.0.2.2", "--lease", await dns.grant(20))
    assert set((await dns.resolve("web"))[1]) == {"192.0.2.1", "192.0.2.2"}
    await until("the leased record has disappeared", only_one_remains)


async def test_ttl_of_a_record_follows_its_lease(dns: Dns) -> None:
    """If CoreDNS cannot read the lease, it silently uses a TTL of 300 seconds."""
    await dns.put("web", "192.0.2.1", "--lease", await dns.grant(1000))
    assert 800 < (await dns.resolve("web"))[1]["192.0.2.1"] < 1000


async def test_names_resolve_while_each_leader_is_down(dns: Dns) -> None:
    for number, name in enumerate(NAMES):
        async with dns.store.killed_as_leader(name):
            await dns.put("web", f"192.0.2.{number}")
            for _ in NAMES:  # CoreDNS sends consecutive requests to different members.
                assert await dns.resolve("web") == ("NOERROR", {f"192.0.2.{number}": 300})
