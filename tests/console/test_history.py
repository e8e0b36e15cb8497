"""Tests the times and callers in a key's history."""

from datetime import datetime, timedelta, timezone

import pytest
from playwright.async_api import Browser, expect
from tests.console.browser import Console, console_tab
from tests.console.clusters import Served
from tests.console.data_support import column, put

pytestmark = pytest.mark.long


async def test_a_deletion_has_its_time_and_its_caller(browser: Browser, secured_store: Served) -> None:
    tokens, http = {}, secured_store.http
    for name, method in (("deploy", "PUT"), ("cleanup", "DELETE")):
        tokens[name] = await secured_store.create_token(name, read=["who/"], write=["who/"])
        headers = {"authorization": f"Bearer {tokens[name]}"}
        (await http.request(method, "/v1/kv/who/k", headers=headers)).raise_for_status()
    changes = (await http.get("/v1/history?key=who/k")).json()["changes"]
    times = [datetime.fromtimestamp(change["time_ms"] // 1000, timezone(timedelta(hours=9))) for change in changes]
    for token, deleter in ((secured_store.admin_token, "cleanup"), (tokens["deploy"], "(another token)")):
        async with console_tab(browser, timezone_id="Asia/Tokyo") as console:
            page = await console.open(secured_store.url, "keys?key=who/k", token=token)
            await expect(column(page, "History", 2)).to_have_text(["Deleted", "Created"])
            await expect(column(page, "History", 3)).to_have_text([f"{time:%Y-%m-%d %H:%M:%S}" for time in times])
            await expect(column(page, "History", 4)).to_have_text([deleter, "deploy"])
            await console.check_accessibility()


async def test_changes_without_a_token_are_explained(console: Console, store: Served) -> None:
    console.allow_statuses(404)  # The lease can expire between the requests of an update.
    await put(store, "expiring/k", "x", "&ttl_seconds=2")
    page = await console.open(store.url, "keys?key=expiring/k")
    await expect(column(page, "History", 4)).to_have_text(["(lease expiry)", "(anonymous)"])
