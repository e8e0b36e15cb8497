"""Tests the Locks view."""

import re
from urllib.parse import quote

from playwright.async_api import expect
from tests.console.browser import Console
from tests.console.clusters import Served
from tests.console.data_support import MARKUP, check_no_markup, column, put


async def test_locks_and_elections_are_shown_with_holders_and_queues(console: Console, secured_store: Served) -> None:
    http, name = secured_store.http, f"jobs/../{MARKUP}"
    held = await http.post(f"/v1/locks/{quote(name, safe='')}", json={"ttl_seconds": 86400, "owner": MARKUP})
    await http.post("/v1/elections/jobs%2Fprimary", json={"ttl_seconds": 86400, "value": "host-1"})
    await http.post("/v1/locks/hidden", json={"ttl_seconds": 86400})
    page = await console.open(
        secured_store.url, "locks", token=await secured_store.create_token("locks-reader", read=["jobs/"])
    )
    await expect(column(page, "Locks", 1)).to_have_text([name, "jobs/primary"])
    await expect(column(page, "Locks", 2)).to_have_text([MARKUP, "host-1"])
    lease = (await http.post("/v1/leases", json={"ttl_seconds": 86400})).json()["lease"]
    waiter = await put(secured_store, f"{name}/{lease}", "second", f"&lease={lease}")
    await expect(column(page, "Locks", 5)).to_have_text(["1", "0"])
    await expect(column(page, "Locks", 6)).to_have_text([re.compile(r"^\d+ s ago$")] * 2)
    await console.check_accessibility()

    await page.get_by_role("link", name=name).click()
    await expect(column(page, "Queue", 2)).to_have_text([MARKUP, "second"])
    await expect(column(page, "Queue", 4)).to_have_text([held.json()["lease"], lease])
    await console.check_accessibility()
    await check_no_markup(page)
    await http.delete(f"/v1/leases/{held.json()['lease']}")
    await expect(column(page, "Queue", 3)).to_have_text([str(waiter["revision"])])
    await expect(column(page, "Queue", 1)).to_have_text(["Holder"])
    await http.delete(f"/v1/leases/{lease}")
    await expect(page.get_by_text("The lock is free.")).to_be_visible()
