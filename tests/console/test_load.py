"""Tests the Load view."""

import asyncio
import pathlib
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import expect
from tests.console.browser import Console
from tests.console.clusters import Served, serve
from tests.console.data_support import MARKUP, button, check_no_markup, column, key_path, put

from oarlock.runtime.sharing.load import SLOW_LOG_SECONDS, SLOW_SECONDS

pytestmark = pytest.mark.long


async def slow_upload() -> AsyncIterator[bytes]:
    yield b"x" * 1_000_000
    await asyncio.sleep(SLOW_LOG_SECONDS + SLOW_SECONDS)
    yield b"end"


async def test_the_heaviest_caller_and_a_slow_request_are_named(console: Console, secured_store: Served) -> None:
    headers = {"authorization": f"Bearer {await secured_store.create_token('uploader', write=['load/'])}"}
    path, shown = key_path(f"load/{MARKUP}\u202e/file"), rf"load/{MARKUP}\xe2\x80\xae/"
    (await secured_store.http.put(path, content=slow_upload(), headers=headers)).raise_for_status()
    await put(secured_store, b"load/\xff/k", "x" * 200_000)
    page = await console.open(secured_store.url, "load", token=secured_store.admin_token)
    await button(page, "60 s").click()
    await expect(column(page, "Callers", 1).first).to_have_text("uploader")
    await expect(column(page, "Prefixes by caller", 2)).to_contain_text([shown, r"load/\xff/"])
    slow = page.get_by_role("group", name="Slow requests").get_by_role("row").filter(has_text="uploader")
    await expect(slow.locator("strong")).to_contain_text("Client")
    await check_no_markup(page)
    await console.check_accessibility()
    await slow.get_by_role("link", name=shown).press("Enter")
    await expect(column(page, "Keys", 1)).to_have_text(["file"])


async def test_the_busiest_prefix_is_first_although_its_load_is_spread(
    console: Console, tmp_path: pathlib.Path
) -> None:
    async with serve(tmp_path, "a") as served:
        for start in range(0, 3000, 250):
            operations = [{"put": f"sessions/{number}/data", "value": ""} for number in range(start, start + 250)]
            (await served.http.post("/v1/batch", json={"operations": operations})).raise_for_status()
        for number in range(12):
            await put(served, f"file{number}/a", "x" * 100_000)
        page = await console.open(served.url, "load")
        await button(page, "60 s").click()
        first = page.get_by_role("group", name="Prefixes", exact=True).locator("tbody tr").first
        await expect(first.get_by_role("link")).to_have_text("sessions/")
        await page.close()


async def test_a_table_is_sorted_by_any_column_including_its_hidden_rows(
    console: Console, tmp_path: pathlib.Path
) -> None:
    async with serve(tmp_path, "a") as served:
        for number in range(12):
            await put(served, f"file{number:02}/a", "x" * 400_000)
        for _ in range(40):
            await put(served, "chatty/a", "")
        page = await console.open(served.url, "load")
        await button(page, "60 s").click()
        table = page.get_by_role("group", name="Prefixes", exact=True)
        links = table.get_by_role("link")
        await expect(links).to_have_count(10)
        await expect(links.filter(has_text="chatty/")).to_have_count(0)
        await button(table, "Requests/s").press("Enter")
        await expect(links.first).to_have_text("chatty/")
        await expect(table.get_by_role("columnheader", name="Requests/s")).to_have_attribute("aria-sort", "descending")
        await button(table, "Prefix").click()
        await expect(links.nth(1)).to_have_text("file00/")
        await button(table, "Prefix").click()
        await expect(links.first).to_have_text("file11/")
        await console.check_accessibility()
        await page.close()


async def test_other_tokens_get_an_explanation_instead_of_an_error(console: Console, secured_store: Served) -> None:
    token = await secured_store.create_token("load-reader", read=[""])
    page = await console.open(secured_store.url, "load", token=token)
    await expect(page.get_by_text("Only administrators can see the load")).to_be_visible()
    await console.check_accessibility()


async def test_a_missing_member_is_named_unless_updates_are_paused(console: Console, tmp_path: pathlib.Path) -> None:
    async with serve(tmp_path, "a", "b", "c") as served:
        page = await console.open(served.url, "load")
        await expect(column(page, "Members", 1)).to_have_text(["a", "b", "c"])
        await button(page, "Pause").click()
        served.cluster.members["c"].kill()
        await page.wait_for_timeout(2500)  # An update would start within two seconds.
        assert await column(page, "Members", 1).count() == 3
        await button(page, "Resume").click()
        await expect(page.get_by_text("The load of member c is not included")).to_be_visible()
        await expect(column(page, "Members", 1)).to_have_text(["a", "b"])
        await page.close()
