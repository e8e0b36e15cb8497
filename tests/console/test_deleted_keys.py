"""Rule 55 (undo): tests the list of deleted keys and their restore."""

import pytest
from playwright.async_api import expect
from tests.console.browser import Console
from tests.console.clusters import Served
from tests.console.data_support import MARKUP, button, check_no_markup, column, get, lose_next_response, put

pytestmark = pytest.mark.long


async def delete(store: Served, prefix: str) -> int:
    return (await store.http.delete("/v1/kv", params={"prefix": prefix})).raise_for_status().json()["revision"]


async def test_deleted_keys_return_after_a_preview_unless_they_had_a_lease(console: Console, store: Served) -> None:
    values = {f"lost/{MARKUP}".encode(): MARKUP.encode(), b"lost/\xff": b"\xfe" * (1536 << 10), b"lost/first": b""}
    for key, value in {**values, b"lost/obsolete": b"x"}.items():
        await put(store, key, value)
    await put(store, "lost/lock", "holder", "&ttl_seconds=600")
    _, accident, _ = [await delete(store, prefix) for prefix in ("lost/obsolete", "lost/first", "lost/")]
    page = await console.open(store.url, "keys?prefix=lost/")
    await page.get_by_role("link", name="Deleted keys").click()
    await expect(column(page, "Deleted keys", 1)).to_have_count(5)
    await expect(button(page, "Restore lost/lock")).to_have_count(0)
    await console.check_accessibility()

    await button(page, "Restore lost/obsolete").click()
    await button(page, "Cancel").click()
    await expect(page.locator("dialog[aria-describedby]")).to_have_count(0)
    await button(page, f"Restore all since revision {accident}").click()
    await expect(column(page, "Keys to restore", 1)).to_have_text([f"lost/{MARKUP}", r"lost/\xff", "lost/first"])
    await expect(page.get_by_role("dialog")).to_contain_text("skips 1 key that had a lease")
    await expect(page.get_by_role("dialog")).to_contain_text("not atomic")
    await check_no_markup(page)
    await console.check_accessibility()
    await button(page, "Restore 3 keys").click()
    await expect(column(page, "Deleted keys", 1)).to_have_text(["lost/lock", "lost/obsolete"])
    assert {key: await get(store, key) for key in values} == values


async def test_a_restore_notices_a_later_change_and_survives_a_lost_response(console: Console, store: Served) -> None:
    console.allow_disconnects()
    await put(store, "raced/k", "first")
    await delete(store, "raced/")
    page = await console.open(store.url, "keys?deleted=raced/")
    await button(page, "Restore raced/k").click()
    await put(store, "raced/k", "second")
    await delete(store, "raced/")
    await button(page, "Restore 1 key").click()
    await expect(page.get_by_text("raced/k has changed since its deletion")).to_be_visible()
    assert await get(store, "raced/k") is None

    await expect(column(page, "Deleted keys", 2)).to_have_text(["second"])
    await lose_next_response(page, "**/v1/revert*")
    for name in ("Restore raced/k", "Restore 1 key", "Retry"):
        await button(page, name).click()
    await expect(page.get_by_text("Restored 1 key.")).to_be_visible()
    assert await get(store, "raced/k") == b"second"


async def test_a_restore_crosses_pages_and_transactions_up_to_a_limit(console: Console, store: Served) -> None:
    for prefix, count in (("mass/a", 1000), ("mass/b", 871), ("mass/c", 130)):
        operations = [{"put": f"{prefix}{number}", "value": "v"} for number in range(count)]
        (await store.http.post("/v1/batch", json={"operations": operations})).raise_for_status()
    revision = await delete(store, "mass/")
    page = await console.open(store.url, "keys?deleted=mass/")
    await button(page, f"Restore all since revision {revision}").click()
    await expect(page.get_by_text(f"oarlock undo --revision {revision - 1} --only-deleted mass/")).to_be_visible()
    await console.open(store.url, "keys?deleted=mass/c")
    await expect(column(page, "Deleted keys", 1).first).to_have_text("mass/c0")
    for name in (f"Restore all since revision {revision}", "Restore 130 keys"):
        await button(page, name).click()
    await expect(page.get_by_text("Restored 130 keys.")).to_be_visible()
    assert (await store.http.get("/v1/kv?prefix=mass/&count_only")).json()["count"] == 130


async def test_a_reader_sees_neither_buttons_nor_other_tokens(console: Console, secured_store: Served) -> None:
    await put(secured_store, "seen/k", "v")
    await delete(secured_store, "seen/")
    token = await secured_store.create_token("onlooker", read=["seen/"])
    page = await console.open(secured_store.url, "keys?deleted=seen/", token=token)
    await expect(column(page, "Deleted keys", 5)).to_have_text(["(another token)"])
    await expect(column(page, "Deleted keys", 6)).to_have_text([""])


async def test_keys_with_a_lease_do_not_count_toward_the_limit(console: Console, store: Served) -> None:
    await put(store, "expiries/wanted", "v")
    lease = (await store.http.post("/v1/leases", json={"ttl_seconds": 600})).json()["lease"]
    for batch in range(2):
        writes = [{"put": f"expiries/{batch}/{number}", "value": "", "lease": lease} for number in range(1000)]
        (await store.http.post("/v1/batch", json={"writes": writes})).raise_for_status()
    revision = await delete(store, "expiries/")
    page = await console.open(store.url, "keys?deleted=expiries/")
    await button(page, f"Restore all since revision {revision}").click()
    await expect(page.get_by_role("dialog", name="Restore 1 key?")).to_contain_text("skips 2,000 keys")


async def test_one_deletion_is_restored_without_the_later_ones(console: Console, store: Served) -> None:
    for key in ("single/a/1", "single/a/2", "single/b"):
        await put(store, key, "v")
    revision, _ = [await delete(store, prefix) for prefix in ("single/a/", "single/b")]
    page = await console.open(store.url, "keys?deleted=none/")
    await page.get_by_label("Prefix").fill("single/")
    await page.keyboard.press("Enter")
    for name in (f"Restore this deletion, revision {revision}", "Restore 2 keys"):
        await button(page, name).click()
    await expect(column(page, "Deleted keys", 1)).to_have_text(["single/b"])
