"""Tests the playground's page against `oarlock dev`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.async_api import Page, expect
from tests.console.browser import Console
from tests.console.data_support import column
from tests.support.dev_cluster import DevCluster, dev_cluster

pytestmark = pytest.mark.long


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[DevCluster]:
    with dev_cluster(tmp_path) as running:
        yield running


async def click(page: Page, name: str) -> None:
    await page.get_by_role("button", name=name, exact=True).click()


async def test_one_click_shows_a_failover_and_the_page_survives_every_failure(
    dev: DevCluster, console: Console
) -> None:
    console.allow_statuses(503)
    page = console.page
    await page.goto(dev.url)
    controls, overview = page.get_by_role("region", name="Playground controls"), page.locator(".view-overview")
    await expect(overview).to_contain_text("Healthy: tolerates 1 failure")

    await click(page, "Kill the leader")
    await expect(controls).to_contain_text("has replaced")
    (killed,) = [name for name, process in dev.processes().items() if process == "stopped"]
    await expect(controls.get_by_role("group", name=killed)).to_contain_text("Stopped")
    await expect(overview).not_to_contain_text("Healthy: tolerates 1 failure")
    await click(page, "Start a load")
    await expect(controls).to_contain_text("Load running")
    await console.check_accessibility()

    paused = dev.http.get("/v1/status").headers["oarlock-member"][:2]  # This member supplies the data of the page.
    await click(page, f"Pause {paused}")
    await expect(controls).to_contain_text("With 1 of 3 members running, there is no majority")
    await expect(overview).to_contain_text("No leader")
    await expect(page.get_by_role("button", name=f"Resume {paused}")).to_be_focused()
    await page.keyboard.press("Enter")
    await click(page, f"Restart {killed}")
    await expect(overview).to_contain_text("Healthy: tolerates 1 failure")
    await click(page, "Stop the load")
    await expect(controls).to_contain_text("Load stopped")

    # The controls ask for a token once the cluster requires one.
    console.allow_statuses(401)
    await console.sign_in(dev.enable_authentication())
    await click(page, "Kill m1")
    await expect(controls.get_by_role("group", name="m1")).to_contain_text("Stopped")
    await page.goto("about:blank")


async def test_usage_history_and_load_are_forwarded(dev: DevCluster, console: Console) -> None:
    dev.http.put("/v1/kv/greeting", content="hello").raise_for_status()
    page = await console.open(dev.url, "usage")
    await click(page, "Scan")
    await page.get_by_role("link", name="greeting").click()
    await expect(column(page, "History", 4)).to_have_text(["(anonymous)"])
    await page.get_by_role("link", name="Load", exact=True).click()
    await expect(column(page, "Members", 1)).to_have_text(["m1", "m2", "m3"])
    await page.goto("about:blank")
