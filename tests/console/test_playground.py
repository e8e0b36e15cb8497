"""Tests the playground's page against `oarlock dev`."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.async_api import Page, expect
from tests.console.browser import Console
from tests.console.data_support import button, column
from tests.support import overview_observations
from tests.support.dev_cluster import DevCluster, dev_cluster

pytestmark = pytest.mark.long

BANK = Path(__file__).parents[2] / "examples/bank.py"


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


async def test_only_an_administrator_can_use_the_controls(console: Console, tmp_path: Path) -> None:
    console.allow_statuses(503)
    with dev_cluster(tmp_path, "--members", "1") as dev:
        token = dev.enable_authentication()
        admin = {"authorization": f"Bearer {token}"}
        reader = dev.http.post("/v1/tokens", json={"name": "reader", "read": [""]}, headers=admin).json()["token"]
        dev.http.post("/playground/load/start", headers=admin).raise_for_status()
        page = await console.open(dev.url, "playground")
        dialog = page.get_by_role("dialog", name="Sign in")
        await expect(dialog).to_contain_text("the administrator token that oarlock auth enable printed")
        await expect(dialog).not_to_contain_text("cluster.env")  # `oarlock dev` writes no such file.
        await console.sign_in(reader)
        for name in ("Stop the load", "Restart m1", "Kill m1"):
            await expect(button(page, name)).to_be_disabled()
        await expect(page.get_by_text("Only an administrator can use these controls.")).to_be_visible()
        await console.check_accessibility()
        await page.goto("about:blank")


async def test_a_signed_in_administrator_restarts_a_member_without_a_quorum(console: Console, tmp_path: Path) -> None:
    console.allow_statuses(503)
    with dev_cluster(tmp_path, "--members", "1") as dev:
        page = await console.open(dev.url, "playground", token=dev.enable_authentication())
        member = page.get_by_role("group", name="m1")
        await expect(page.get_by_role("region", name="Verdict")).to_contain_text("Healthy")
        await click(page, "Pause m1")
        await expect(member).to_contain_text("Paused")
        await click(page, "Restart m1")
        await expect(member).to_contain_text("Leader")
        await page.goto("about:blank")


async def test_the_status_is_unknown_after_dev_has_stopped(console: Console, tmp_path: Path) -> None:
    console.allow_statuses(503)
    console.allow_disconnects()
    with dev_cluster(tmp_path, "--members", "1") as dev:
        page = await console.open(dev.url)
        controls = page.get_by_role("region", name="Playground controls")
        await click(page, "Start a load")
        await expect(controls).to_contain_text("Load running")
    await expect(controls.get_by_role("status")).to_contain_text("Status unknown")
    await expect(controls.locator(".badge")).to_have_text(["Unknown"])
    await expect(controls).not_to_contain_text("Load running")
    await expect(controls.get_by_role("button", disabled=False)).to_have_count(0)


async def test_the_load_works_with_the_bank_example(console: Console, tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--members", "1", "--machine", f"{BANK}:Bank") as dev:
        page = await console.open(dev.url)
        await click(page, "Start a load")
        await expect(page.get_by_text(re.compile(r"Load running: \d\d+ writes acknowledged, 0 failed"))).to_be_visible()
        assert dev.http.get("/v1/queries/moved").json()["result"] >= 9
        await page.goto("about:blank")


async def test_the_runbook_opens_within_the_playground(console: Console, tmp_path: Path) -> None:
    with dev_cluster(tmp_path, "--members", "1") as dev:
        degraded = overview_observations.observe(c=overview_observations.DOWN)  # This saves starting three members.
        prepared = overview_observations.overview(degraded).model_dump(mode="json")
        await console.page.route("**/v1/overview", lambda route: route.fulfill(json=prepared))
        await console.page.route("**/v1/overview?after=*", lambda _: None)
        page = await console.open(dev.url, "playground")
        await page.get_by_role("link", name="Runbook").last.click()
        await page.get_by_role("dialog").get_by_role("link", name="OarlockMemberDown").click()
        await button(page.get_by_role("dialog", name="Runbook: OarlockMemberDown"), "Close").click()
        await expect(page).to_have_url(re.compile("#/playground$"))
        await expect(button(page, "Kill the leader")).to_be_visible()
        await page.goto("about:blank")
