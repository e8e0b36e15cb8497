"""Archives a cluster to a real S3 server and Azurite, under the load of etcd's benchmark tool. Rule 54 (archives)."""

import asyncio
import base64
import json
import random
import subprocess
import time
from contextlib import ExitStack

import httpx
import msgspec
import pyrage
import pytest
from benchmarks.etcd_api.clients import benchmark_tool, output_of
from tests.azurite import server as azurite
from tests.etcd.suites.programs import etcdctl
from tests.s3 import server
from tests.support import fork_server
from tests.support.archives import archiving
from tests.support.process_cluster import cluster, free_ports

from oarlock.kv import KvMachine, list_page
from oarlock.machine.integrity.verify import opened_state

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]


class Site:
    def __init__(self, root, members, service, url):
        self.root, self.members, self.service, self.url = root, members, service, url
        self.endpoints = "--endpoints=" + ",".join(member.client_url for member in members.members.values())
        self.environment = {
            **service.environment,
            "AWS_ENDPOINT_URL": service.url,
            "OARLOCK_TOKEN_FILE": str(members.token_file),
            "OARLOCK_PEERS": ",".join(member.peer_url for member in members.members.values()),
        }

    def start_load(self, stack: ExitStack, rate: int) -> subprocess.Popen:
        options = f"put --conns=3 --clients=16 --key-space-size=300 --val-size=64 --rate={rate} --total={rate * 300}"
        command = [benchmark_tool(), self.endpoints, *options.split()]
        load = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(load.kill)
        return load

    def oarlock(self, *arguments):
        return fork_server.run(*map(str, arguments), env=self.environment)

    def extract(self, *options):
        """Returns the restored keys, or the error message."""
        result = self.oarlock("archive", "extract", self.url, self.root / "backup", *options)
        if result.returncode:
            return result.stderr
        with opened_state(self.root / "backup", KvMachine()) as (trees, _):
            return [msgspec.structs.astuple(item) for item in list_page(trees).items]

    async def etcdctl(self, *arguments):
        output = await output_of(etcdctl(), self.endpoints, "--command-timeout=30s", "-w", "json", *arguments)
        return json.loads(output.splitlines()[-1])

    async def keys_at(self, revision):
        found = (await self.etcdctl("get", "", "--prefix", f"--rev={revision}")).get("kvs", [])
        numbers = ("create_revision", "mod_revision", "version", "lease")
        return [
            (*(base64.b64decode(kv[f]) for f in ("key", "value")), *(kv.get(f, 0) for f in numbers)) for kv in found
        ]


@pytest.fixture(params=["s3", "azure"])
async def site(request, tmp_path):
    benchmark_tool()
    is_s3 = request.param == "s3"
    with (server if is_s3 else azurite).serving(tmp_path / "store", free_ports(1)[0], "archives") as service:
        async with cluster(tmp_path, "a", "b", "c", options=["--keep-revisions=all"]) as members:
            yield Site(tmp_path, members, service, "s3://archives/prod" if is_s3 else service.location("archives/prod"))


async def test_random_revisions_are_restored_after_kills_of_leaders_and_archivers(site):
    members = site.members
    with ExitStack() as stack:
        options = [("--interval", "1s", "--base-interval", "15s"), ("--interval", "700ms")]
        archivers = [stack.enter_context(archiving(site.url, site.root, site.environment, *one)) for one in options]
        archivers[0].catch_up()
        load = site.start_load(stack, 300)
        for turn in range(5):
            lease = await site.etcdctl("lease", "grant", "600" if turn % 2 else "10")
            await site.etcdctl("put", f"leased/{turn}", "value", f"--lease={lease['ID']:x}")
            await asyncio.sleep(2)
            victims = [members.members[await members.leader()], *(archivers if turn == 2 else [archivers[turn % 2]])]
            for victim in victims:
                victim.kill()
            await asyncio.sleep(2)
            for victim in victims:
                victim.start()
            await members.participating(*members.members)
        load.kill()
        last = (await site.etcdctl("put", "last", "value"))["header"]["revision"]
        expected = {revision: await site.keys_at(revision) for revision in random.Random(1).sample(range(2, last), 50)}
        await site.etcdctl("put", "after", "the records")
        assert [archiver.stop() for archiver in archivers if archiver.catch_up()] == [0, 0]
    await members.close()
    assert last > 2000
    assert any(item[-1] for keys in expected.values() for item in keys)
    assert {revision: site.extract("--revision", revision) for revision in expected} == expected
    assert json.loads(site.oarlock("archive", "verify", site.url, "--json").stdout)["problems"] == []


async def test_destroying_everything_loses_less_than_ten_seconds(site):
    acknowledged = []
    with ExitStack() as stack:
        archiver = stack.enter_context(archiving(site.url, site.root, site.environment))
        archiver.catch_up()
        site.start_load(stack, 5000)
        end = time.monotonic() + 24
        async with httpx.AsyncClient(base_url=site.members.members["a"].client_url, trust_env=False) as client:
            while time.monotonic() < end:
                (await client.put("/v1/kv/counter", content=str(len(acknowledged)))).raise_for_status()
                acknowledged.append(time.monotonic())
        archiver.kill()  # It is lost too, so it cannot upload what it has.
        await site.members.close()
    counter = next(item for item in site.extract("--latest") if item[0] == b"counter")
    lost_seconds = acknowledged[-1] - acknowledged[int(counter[1])]
    print(f"lost {lost_seconds:.1f} s after {counter[3]} writes")
    assert lost_seconds < 10


@pytest.mark.parametrize("site", ["s3"], indirect=True)  # Only the S3 server keeps its objects as files.
async def test_an_outage_and_damage_of_the_bucket_never_give_a_wrong_restore(site):
    identity, key, bucket = pyrage.x25519.Identity.generate(), site.root / "key", site.service.objects / "archives"
    key.write_text(str(identity))
    options = ("--interval", "1s", "--encrypt-to", str(identity.to_public()))
    with archiving(site.url, site.root, site.environment, *options) as archiver:
        archiver.catch_up()
        bucket.rename(site.root / "unavailable")
        await site.etcdctl("put", "during", "the outage")
        archiver.wait_for(lambda status: status["problem"] == "StorageFailed" and status["lag_seconds"] > 3)
        (site.root / "unavailable").rename(bucket)
        revision = (await site.etcdctl("put", "after", "the outage"))["header"]["revision"]
        assert archiver.stop() == 0
    expected, target = await site.keys_at(revision), ("--revision", revision, "--identity", key)
    await site.members.close()
    assert site.extract(*target) == expected

    files, failures = sorted(bucket.rglob("*.age")), 0
    for file, other in zip(files, files[1:] + files[:1], strict=True):
        data = file.read_bytes()
        for damaged in (None, data[:-1], other.read_bytes()):
            file.unlink() if damaged is None else file.write_bytes(damaged)
            result = site.extract(*target)
            assert result == expected or "error: " in result
            failures += result != expected
        file.write_bytes(data)
    assert failures >= 9

    await output_of("bash", "-c", 'age -d -i "$0" "$1" | zstd -d > "$2"', key, files[0], site.root / "base")
    assert site.oarlock("snapshot", "inspect", site.root / "base").returncode == 0
