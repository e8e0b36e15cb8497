"""Tests that the console's hints and summaries are accurate, and that they lead the user to the next step."""

from pathlib import Path

import pytest
from playwright.async_api import expect
from tests.console.browser import Console
from tests.console.clusters import Served, serve
from tests.console.data_support import button
from tests.support.dev_cluster import dev_cluster
from tests.support.process_cluster import cluster

pytestmark = pytest.mark.long


PAGER = """
from datetime import date, datetime, time, timedelta
from oarlock import Machine, command, query

class Pager(Machine):
    @command
    def snooze(self, day: date, span: timedelta, until: datetime, at: time) -> float:
        self.context.after(86400, Pager.escalate)
        return span.total_seconds()

    @command
    def escalate(self) -> None:
        raise KeyError

    @command(every=86400)
    def sweep(self) -> None: ...
"""


async def test_a_page_without_a_leader_links_to_the_overview(console: Console, tmp_path: Path) -> None:
    console.allow_statuses(503)
    async with serve(tmp_path, "a", "b") as served:
        page = await console.open(served.url, "keys")
        await expect(page.get_by_text("Revision 0")).to_be_visible()
        served.cluster.members["b"].kill()
        await page.get_by_role("alert").get_by_role("link", name="Open the overview").click()
        await expect(page.get_by_role("region", name="Verdict")).to_contain_text("No leader")
        await page.goto("about:blank")


async def test_a_restricted_token_does_not_see_all_locks_as_free(console: Console, secured_store: Served) -> None:
    await secured_store.http.post("/v1/locks/invisible", json={"ttl_seconds": 86400})
    token = await secured_store.create_token("sees-no-locks", read=["nothing/"])
    page = await console.open(secured_store.url, "locks", token=token)
    await expect(page.get_by_text("No lock or election that your token may see has a holder.")).to_be_visible()


async def test_the_scale_of_a_chart_has_a_unit(console: Console, store: Served) -> None:
    page = await console.open(store.url)
    await expect(page.get_by_role("figure", name="Commit latency").locator(".hint")).to_contain_text(" ms")


async def test_the_forms_explain_their_input_and_follow_a_reload(console: Console, tmp_path: Path) -> None:
    console.allow_statuses(503)
    source, page = tmp_path / "pager.py", console.page
    source.write_text(PAGER)
    with dev_cluster(tmp_path, "--members", "1", "--machine", "pager.py:Pager", "--reload") as dev:
        await page.goto(f"{dev.url}/console/#/machine")
        commands = page.get_by_role("region", name="Commands")
        examples = {"until": "2030-01-31T09:00:00Z, or without the Z", "at": "09:00:00Z"}
        for label, example in (examples | {"day": "2030-01-31", "span": "PT1H30M"}).items():
            field = commands.get_by_label(label, exact=True)
            await expect(field).to_have_accessible_description(f"Text such as {example}")
            await field.fill(example.split(",")[0])
        await button(commands, "Run").click()
        await expect(commands.get_by_label("Command result")).to_have_text("5400.0")
        await expect(page.get_by_text("1 pending timer and 1 periodic command")).to_be_visible()

        source.write_text(f"{PAGER}\n    @query\n    def added(self) -> int:\n        return 7\n")
        await expect(page.get_by_label("Selected query")).to_have_value("added")
        await page.goto("about:blank")


async def test_an_error_keeps_the_spelling_of_the_command(console: Console, tmp_path: Path) -> None:
    console.allow_statuses(500)
    (tmp_path / "pager.py").write_text(PAGER)
    async with cluster(tmp_path, "a", options=["--machine", f"{tmp_path}/pager.py:Pager"]) as running:
        page = await console.open(running.members["a"].client_url, "machine?command=escalate")
        await button(page, "Run").click()
        await expect(page.get_by_role("alert")).to_contain_text("The command escalate raised KeyError")
        await page.goto("about:blank")
