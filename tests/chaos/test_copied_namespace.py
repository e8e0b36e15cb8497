"""A namespace is copied under load, with its volumes, token and CA (rule 38).

The members have the URLs that the operator gives them. Each process runs in a mount namespace whose /etc/hosts resolves
the names of both namespaces to loopback addresses, so the copy can reach the original, as it can on Kubernetes.
"""

import asyncio
import contextlib
import datetime
import json
import pathlib
import shutil
import sys
from collections.abc import AsyncIterator, Sequence

import pytest
from tests.integration.support.copied_directories import (
    copy_directory,
    digests,
    events,
    eventually,
    fetch_metric,
    keys_of,
    writing,
)
from tests.support.process_cluster import OPEN_BOOTSTRAP, PROGRAM, MemberProcess, ProcessCluster, free_ports
from tests.support.releases import python

from oarlock.cli.dev.ca import DevCa

NAMES = ("db-0", "db-1", "db-2")
NETWORKS = {"prod": "127.38.1", "staging": "127.38.2"}
BEFORE_SCOPES = "c3a9aec"  # the last release that knows no scopes
CURRENT = [sys.executable]


def host(namespace: str, name: str) -> str:
    return f"{name}.db-peers.{namespace}.svc"


def ip(namespace: str, name: str) -> str:
    return f"{NETWORKS[namespace]}.{NAMES.index(name) + 1}"


class Site:
    """Two namespaces with one token and one CA."""

    def __init__(self, root: pathlib.Path, *, tls: bool) -> None:
        self.authority = DevCa(root, datetime.datetime.now(datetime.UTC)) if tls else None
        self.ports = free_ports(3)
        (root / "hosts").write_text("".join(f"{ip(n, m)} {host(n, m)}\n" for n in NETWORKS for m in NAMES))
        (root / "nsswitch.conf").write_text("hosts: files\n")
        mounts = 'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf && exec "$@"'
        self.resolving = ["unshare", "--mount", "sh", "-c", mounts, str(root)]
        self.prod, self.staging = (self._namespace(root / name) for name in NETWORKS)
        shutil.copy(self.prod.token_file, self.staging.token_file)
        self.staging.http.headers = self.prod.http.headers

    def _namespace(self, root: pathlib.Path) -> ProcessCluster:
        root.mkdir()
        made = ProcessCluster(root, ca_file=self.authority.file if self.authority else None)
        for name in NAMES:
            own, address = host(root.name, name), ip(root.name, name)
            options = ["--advertise-ip", address, "--snapshot-entries", "100"]
            options += ["--client-url", f"{made.scheme}://{own}:{self.ports[0]}"]
            options += ["--peer-url", f"{made.scheme}://{own}:{self.ports[1]}"]
            if self.authority is not None:
                files = self.authority.issue(f"{root.name}-{name}", [own, address])
                options += [f"--tls-cert={files.certificate}", f"--tls-key={files.key}", f"--tls-ca={files.authority}"]
            made.members[name] = MemberProcess(
                name, root, made.token_file, options, host=address, scheme=made.scheme, ports=self.ports
            )
        return made

    async def start(self, namespace: ProcessCluster, program: Sequence[str]) -> None:
        for member in namespace.members.values():
            member.python = program
            member.start(*self.resolving)
        for name in NAMES:
            await namespace.answering(name)

    async def oarlock(self, namespace: ProcessCluster, *arguments: str) -> str:
        """Runs the current command as it would run in the first pod."""
        options = ["--token-file", str(namespace.token_file), "--peer", namespace.members[NAMES[0]].peer_url]
        trusting = [f"OARLOCK_CA_FILE={self.authority.file}"] if self.authority else []
        command = [*self.resolving, "env", *trusting, *CURRENT, *PROGRAM, *arguments, *options]
        process = await asyncio.create_subprocess_exec(
            *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
        )
        output, errors = await process.communicate()
        assert process.returncode == 0, errors.decode()
        return output.decode()

    async def copy_volumes(self) -> None:
        for name in NAMES:
            await copy_directory(self.prod.members[name], self.staging.members[name].directory)


@contextlib.asynccontextmanager
async def production(root: pathlib.Path, program: Sequence[str], *, tls: bool = False) -> AsyncIterator[Site]:
    site = Site(root, tls=tls)
    try:
        await site.start(site.prod, program)
        await site.oarlock(site.prod, *OPEN_BOOTSTRAP)
        for name in NAMES[1:]:
            await site.oarlock(site.prod, "member", "add", site.prod.members[name].peer_url)
        await site.prod.participating(*NAMES)
        yield site
    finally:
        await site.staging.close()
        await site.prod.close()


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return python(BEFORE_SCOPES, tmp_path_factory.mktemp("released"))


@pytest.mark.parametrize("tls", [False, True], ids=["http", "https"])
async def test_copy_of_a_released_cluster_is_detached_without_affecting_the_original(
    tmp_path: pathlib.Path, released: list[str], tls: bool
) -> None:
    async with production(tmp_path, released, tls=tls) as site:
        prod, staging = site.prod, site.staging
        original = await prod.status(NAMES[0])
        async with writing(prod) as writes:
            await writes.more(150)
            copied = set(writes.acknowledged)
            await site.copy_volumes()
            files = [digests(member.directory) for member in staging.members.values()]
            await site.start(staging, CURRENT)
            await writes.more(100)
            for name, member in staging.members.items():
                status = await staging.status(name)
                assert (status["state"], status["scope"], status["copied_from"]) == ("Copied", "staging/db", "prod/db")
                assert status["cluster_id"] == original["cluster_id"]
                refused = await staging.http.put(f"{member.client_url}/v1/kv/copy/{name}", content=b"1")
                assert (refused.status_code, refused.json()["code"]) == (503, "copied")
                assert await fetch_metric(staging, name, "oarlock_peer_frames_total") == 0
                assert len(events(member, "member_copied")) == 1
            assert [digests(member.directory) for member in staging.members.values()] == files
            shown = json.loads(await site.oarlock(staging, "member", "status", "--json"))
            assert [one["scope"] for one in shown.values()] == ["staging/db"] * 3

            done = json.loads(await site.oarlock(staging, "cluster", "recover", "--yes", "--json"))
            assert (len(done["voters"]), done["cluster_id"] != original["cluster_id"]) == (3, True)
            await staging.participating(*NAMES)
            written = await staging.http.put(f"{staging.members['db-1'].client_url}/v1/kv/copy/new", content=b"1")
            assert written.json()["revision"] > 2**31
            await writes.more()
        for name in NAMES:
            in_prod = await keys_of(prod, name)
            assert (writes.acknowledged - in_prod, "copy/new" in in_prod) == (set(), False)
            assert copied <= await keys_of(staging, name)
            assert (await staging.status(name))["copied_from"] is None
            assert await fetch_metric(prod, name, 'oarlock_peer_rejected_total{reason="wrong_') == 0
            assert events(prod.members[name], "member_frozen") == events(prod.members[name], "member_duplicated") == []
        assert prod.complaints() == staging.complaints() == []


async def test_an_upgraded_original_rejects_a_copy_that_runs_the_release(
    tmp_path: pathlib.Path, released: list[str]
) -> None:
    async with production(tmp_path, released) as site:
        prod, staging = site.prod, site.staging
        async with writing(prod) as writes:
            await site.copy_volumes()  # The release cannot read a copy that is made after the upgrade.
            for member in prod.members.values():
                assert await asyncio.to_thread(member.stop) == 0
            await site.start(prod, CURRENT)
            await prod.participating(*NAMES)
            await writes.more()
            await site.start(staging, released)
            await eventually(lambda: all(len(events(m, "member_duplicated")) == 2 for m in prod.members.values()))
            for member in staging.members.values():
                refused = await staging.http.put(f"{member.client_url}/v1/kv/copy/{member.name}", content=b"1")
                assert refused.status_code == 503
            shown = json.loads(await site.oarlock(staging, "member", "status", "--json"))
            assert len(shown) == 1, "the command does not follow the copy's configuration to the original"
            await writes.more()
        ids = {(await prod.status(name))["node_id"] for name in NAMES}
        for name in NAMES:
            status = await prod.status(name)
            assert set(status["duplicates"]) == ids - {status["node_id"]}
            in_prod = await keys_of(prod, name)
            assert (writes.acknowledged - in_prod, [key for key in in_prod if key.startswith("copy/")]) == (set(), [])
        assert prod.complaints() == []
