"""Uses the web console in Chromium, through `kubectl raft console`, on a cluster with TLS and authentication."""

import asyncio
import contextlib
import os
import pathlib
import re
import signal
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass

import pytest
from playwright.async_api import Locator, Page, expect
from tests.console.browser import chromium, console_tab
from tests.console.data_support import button, save
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.shell import Shell

NAME = "viewed"
HEALTHY = re.compile("^Healthy: tolerates 1 failure")
RECOVERY_SECONDS = 240


@dataclass
class Forwarding:
    """A running `kubectl raft console`. `url` is the address that it printed, which signs one browser in."""

    stderr: pathlib.Path
    url: str = ""

    def notes(self) -> str:
        return self.stderr.read_text()

    def pod(self) -> str:
        return str(re.findall(r"forwarding to (\S+) with TLS", self.notes())[-1])


@contextlib.asynccontextmanager
async def kubectl_raft_console(shell: Shell, directory: pathlib.Path) -> AsyncIterator[Forwarding]:
    command = ("kubectl", "raft", "console", NAME, "--no-browser")
    forwarding = Forwarding(directory / "stderr")
    with forwarding.stderr.open("w") as stderr:
        process = await asyncio.create_subprocess_exec(
            *command, env=shell.environment, stdout=asyncio.subprocess.PIPE, stderr=stderr, start_new_session=True
        )
    try:
        assert process.stdout is not None
        forwarding.url = (await process.stdout.readline()).decode().strip()
        assert "/sign-in/" in forwarding.url, forwarding.notes()
        yield forwarding
        process.send_signal(signal.SIGINT)
        assert await process.wait() == 0
        assert "Traceback" not in forwarding.notes()
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
        print(forwarding.notes(), flush=True)


@pytest.mark.timeout(1200)
async def test_console_works_with_tls_and_authentication_while_pods_are_replaced(
    found: Found, tmp_path: pathlib.Path
) -> None:
    cluster = found(NAME)
    shell = Shell(cluster.kube, tmp_path)
    shell.check(f"kubectl exec {NAME}-0 -- oarlock put app/greeting hello")

    async with (
        kubectl_raft_console(shell, tmp_path) as forwarding,
        chromium() as browser,
        console_tab(browser) as console,
    ):
        page = console.page
        await page.goto(forwarding.url)
        await expect_healthy(page)
        await edit_greeting(page, "hello", "edited")

        console.allow_disconnects()
        console.allow_statuses(503, 504)
        await replace_the_leader(page, cluster, forwarding)
        await replace_the_forwarded_pod(page, cluster, forwarding)
        await edit_greeting(page, "edited", "edited again")
    # Cluster DNS may still return the address of a replaced Pod, so this command does not use the Pod's name.
    local_get = f"kubectl exec {NAME}-0 -- oarlock get app/greeting --endpoint https://localhost:2379"
    assert shell.check(local_get).strip() == "edited again"


async def edit_greeting(page: Page, old: str, new: str) -> None:
    for link in ("Keys", "app/", "greeting"):
        await page.get_by_role("link", name=link, exact=True).click()
    await expect(page.get_by_label("Current value")).to_have_text(old)
    await button(page, "Edit").click()
    await save(page, new)
    saved, retry = page.get_by_text("The key was saved."), button(page, "Retry")
    await expect(saved.or_(retry)).to_be_visible()
    while await retry.is_visible():  # An election on a busy host can interrupt the write.
        await retry.click()
        await expect(saved.or_(retry)).to_be_visible()
    await expect(page.get_by_label("Current value")).to_have_text(new)
    await page.get_by_role("link", name="Overview").click()


async def replace_the_leader(page: Page, cluster: RaftCluster, forwarding: Forwarding) -> None:
    """The leader is a Pod other than the forwarded Pod, so that this step tests only the election."""
    leader = min(set(cluster.ready_pods()) - {forwarding.pod()})
    await asyncio.to_thread(cluster.transfer, leader)
    await expect(verdict(page)).to_contain_text(f"{leader} is the leader")
    with nodes_cordoned(cluster):
        await delete_pod(cluster, leader)
        await expect(verdict(page)).to_contain_text(f"Degraded: {leader} is unreachable")
        await expect(verdict(page)).to_contain_text(re.compile(rf"(?!{leader}){NAME}-\d is the leader"))
    await expect_healthy(page)


async def replace_the_forwarded_pod(page: Page, cluster: RaftCluster, forwarding: Forwarding) -> None:
    await asyncio.to_thread(cluster.wait_members, 3, RECOVERY_SECONDS)
    pod = forwarding.pod()
    await expect(verdict(page)).to_contain_text(f"Reported by {pod}.")
    with nodes_cordoned(cluster):
        await delete_pod(cluster, pod)
        await expect(verdict(page)).to_contain_text(f"Degraded: {pod} is unreachable")
        await expect(verdict(page)).to_contain_text(f"Reported by {forwarding.pod()}.")
    await expect_healthy(page)
    await expect(page.get_by_text("No response from")).to_be_hidden()


@contextlib.contextmanager
def nodes_cordoned(cluster: RaftCluster) -> Iterator[None]:
    """Keeps a deleted Pod's replacement pending, so that the page has time to show the member's absence."""
    cluster.kube.kubectl("cordon", "--selector=kubernetes.io/hostname")
    try:
        yield
    finally:
        cluster.kube.kubectl("uncordon", "--selector=kubernetes.io/hostname")


async def delete_pod(cluster: RaftCluster, pod: str) -> None:
    await asyncio.to_thread(cluster.kube.kubectl, "delete", "pod", pod, "-n", cluster.namespace)


async def expect_healthy(page: Page) -> None:
    await expect(verdict(page)).to_contain_text(HEALTHY, timeout=RECOVERY_SECONDS * 1000)
    await expect(page.get_by_role("rowheader")).to_contain_text([f"{NAME}-{ordinal}" for ordinal in range(3)])
    await expect(page.get_by_role("cell", name=re.compile(r"\d+ days left"))).to_have_count(3)


def verdict(page: Page) -> Locator:
    return page.get_by_role("region", name="Verdict")
