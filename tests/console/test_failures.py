"""Tests what the console reports when requests are lost, repeated, delayed or rejected."""

import asyncio
import json
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Page, Route, expect
from tests.console.browser import Console, run_module
from tests.console.clusters import Served
from tests.console.data_support import button, column, get, lose_next_response, put, save
from tests.console.faulty_proxy import FaultyProxy, faulty_proxy

pytestmark = pytest.mark.long


OUTDATED = "The data on this page may be out of date."
PROBLEM = json.dumps({"code": "no_leader", "detail": "there is no leader", "outcome": "not_applied"}).encode()
NO_LEADER = b"HTTP/1.1 503 Unavailable\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s" % (len(PROBLEM), PROBLEM)
BROKEN_OFF = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: 9\r\n\r\n{"
STALLED = BROKEN_OFF.replace(b"connection: close\r\n", b"")


@pytest.fixture
async def proxy(console: Console, store: Served) -> AsyncIterator[FaultyProxy]:
    console.allow_disconnects()
    async with faulty_proxy(store.url) as running:
        yield running
        await console.page.close()


async def hold(page: Page, pattern: str) -> asyncio.Queue[Route]:
    """Holds back the next request that matches the pattern, and puts it into the returned queue."""
    held: asyncio.Queue[Route] = asyncio.Queue()
    await page.route(pattern, lambda route: held.put_nowait(route), times=1)
    return held


async def test_a_write_that_the_browser_repeats_is_not_reported_as_failed(
    console: Console, store: Served, proxy: FaultyProxy
) -> None:
    """Chromium repeats a request if a reused connection closes, so the page sees only the second response."""
    console.allow_statuses(503)
    await put(store, "repeated/a", "old")
    page = await console.open(proxy.url, "keys?key=repeated/a")
    await button(page, "Edit").click()
    proxy.lose_response_to, proxy.responses = b"PUT ", {b"PUT ": NO_LEADER}
    await save(page, "new")
    await expect(page.get_by_role("alert")).to_contain_text("The outcome is unknown.")
    assert await get(store, "repeated/a") == b"new"
    proxy.responses = {}
    await button(page, "Retry").click()
    await expect(page.get_by_text("The key was saved.")).to_be_visible()
    await expect(column(page, "History", 2)).to_have_text(["Modified", "Created"])


async def test_an_incomplete_response_counts_as_a_missing_response(
    console: Console, store: Served, proxy: FaultyProxy
) -> None:
    await put(store, "incomplete/a", "")
    proxy.responses = {b"GET /v1/permissions": BROKEN_OFF, b"GET /stalled": STALLED}
    page = await console.open(proxy.url, "keys?prefix=incomplete/")
    await expect(page.get_by_role("alert")).to_contain_text("The member did not respond.")
    del proxy.responses[b"GET /v1/permissions"]
    await expect(column(page, "Keys", 1)).to_have_text(["a"])
    read = "(api) => api.getJson('stalled', {timeoutSeconds: 1}).catch((error) => error.code)"
    assert await run_module(page, "lib/api.js", read) == "unreachable"


async def test_data_is_marked_while_its_update_is_overdue_or_rejected(console: Console, store: Served) -> None:
    console.allow_statuses(403)
    await put(store, "overdue/a", "")
    page = await console.open(store.url, "keys?prefix=overdue/")
    await expect(column(page, "Keys", 1)).to_have_text(["a"])
    await hold(page, "**/v1/browse?*")
    await expect(page.get_by_text(f"{OUTDATED} Waiting for the member")).to_be_visible()
    problem = {"code": "forbidden", "detail": "the token may not read this prefix"}
    await page.route("**/v1/browse?*", lambda route: route.fulfill(status=403, json=problem))
    await page.get_by_role("link", name="All keys").click()
    await expect(page.get_by_role("alert")).to_have_text("The token may not read this prefix.")
    await page.unroute_all()
    await page.go_back()
    await expect(column(page, "Keys", 1)).to_have_text(["a"])
    await page.route("**/v1/browse?*", lambda route: route.fulfill(status=403, json=problem))
    await expect(page.get_by_role("alert")).to_have_text(f"{OUTDATED} The token may not read this prefix.")


async def test_a_write_that_fails_after_the_user_has_left_is_reported(console: Console, store: Served) -> None:
    console.allow_statuses(412)
    await put(store, "left/a", "old")
    page = await console.open(store.url, "keys?key=left/a")
    await button(page, "Edit").click()
    held = await hold(page, "**/v1/kv?*")
    await save(page, "mine")
    write = await held.get()
    await page.get_by_role("link", name="Overview").click()
    await button(page, "Discard").click()
    await expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    await put(store, "left/a", "other")
    await write.continue_()
    await expect(page.get_by_role("alert")).to_contain_text("before your change was confirmed. It was not applied.")
    await console.check_accessibility()
    await button(page, "Dismiss").click()
    await expect(page.get_by_role("alert")).to_have_count(0)


async def test_the_offer_to_retry_stays_until_the_user_decides_or_leaves(console: Console, store: Served) -> None:
    console.allow_disconnects()
    console.allow_statuses(404)  # The deletion can fall between the two requests of an update.
    revision = (await put(store, "undecided/a", "old"))["revision"]
    page = await console.open(store.url, "keys?key=undecided/a")
    await button(page, f"Show revision {revision}").click()
    await expect(page.get_by_label("Earlier value")).to_have_text("old")
    await button(page, "Delete…").click()
    await lose_next_response(page, "**/v1/kv?*")
    await button(page, "Delete 1 key").click()
    await expect(button(page, "Retry")).to_be_visible()
    await button(page, "Restore in the editor").click()
    await expect(page.get_by_text("Finish or cancel your current change first.")).to_be_visible()
    await expect(button(page, "Retry")).to_be_visible()
    await page.get_by_role("link", name="Overview").click()
    await expect(page.get_by_text("You left a page")).to_contain_text("The outcome is still unknown")


async def test_no_retry_is_offered_for_an_expired_idempotency_key(console: Console, store: Served) -> None:
    console.allow_statuses(409)
    page = await console.open(store.url, "keys?key=expired/a")
    old_key = {"idempotency-key": "00000000-0001-7000-8000-000000000000"}
    await page.route("**/v1/kv?*", lambda route: route.continue_(headers=route.request.headers | old_key))
    await button(page, "Create").click()
    await save(page, "late")
    await expect(page.get_by_text("check the clocks")).to_contain_text("The outcome is still unknown")
    await expect(button(page, "Retry")).to_have_count(0)
    await expect(button(page, "Save")).to_be_enabled()


async def test_a_write_succeeds_although_the_clock_of_the_browser_is_behind(console: Console, store: Served) -> None:
    await console.page.add_init_script("{ const now = Date.now; Date.now = () => now() - 3_600_000; }")
    page = await console.open(store.url, "keys?key=behind/a")
    await button(page, "Create").click()
    await save(page, "saved")
    await expect(page.get_by_label("Current value")).to_have_text("saved")
