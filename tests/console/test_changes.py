"""Tests that the console changes only what the user asked for, and loses no draft."""

import asyncio
import re
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Dialog, Locator, Page, Route, expect
from tests.console.browser import Console
from tests.console.clusters import Served, serve
from tests.console.data_support import button, column, get, key_path, lose_next_response, put, save

pytestmark = pytest.mark.long

DISCARD = "Discard your draft?"


@pytest.fixture(scope="module")
async def machine(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Served]:
    options = ["--machine", "tests.console.example_machine:Examples"]
    async with serve(tmp_path_factory.mktemp("changes"), "a", options=options, authentication=True) as served:
        yield served


def value(page: Page) -> Locator:
    return page.get_by_label("Value", exact=True)


def record_commands(page: Page) -> list[str]:
    sent: list[str] = []
    page.on("request", lambda request: sent.append(request.url) if "/v1/commands/" in request.url else None)
    return sent


async def revoke(served: Served, name: str) -> None:
    (await served.http.delete(f"/v1/tokens/{name}")).raise_for_status()


async def lease_of(served: Served, key: str) -> str | None:
    return (await served.http.get(key_path(key))).raise_for_status().headers.get("oarlock-lease")


async def test_a_new_token_resets_the_view_and_the_kept_scans(console: Console, secured_store: Served) -> None:
    console.allow_statuses(401)
    await put(secured_store, "reset/secret", "x")
    token = await secured_store.create_token("resetting", admin=True)
    page = await console.open(secured_store.url, "usage?prefix=reset/", token=token)
    await button(page, "Scan").click()
    await expect(page.get_by_role("main")).to_contain_text("secret")
    await page.get_by_role("link", name="Load", exact=True).click()
    await expect(button(page, "Pause")).to_be_visible()
    await revoke(secured_store, "resetting")
    await console.sign_in(await secured_store.create_token("weaker", read=["reset/"]))
    await expect(page.get_by_text("Only administrators can see the load")).to_be_visible()
    await expect(button(page, "Pause")).to_have_count(0)
    await page.go_back()
    await expect(button(page, "Scan")).to_be_visible()
    await expect(page.get_by_role("main")).not_to_contain_text("secret")


async def test_a_rejected_command_is_not_sent_with_the_next_token(console: Console, machine: Served) -> None:
    async def revoke_first(route: Route) -> None:
        await revoke(machine, "revoked")
        await route.continue_()

    console.allow_statuses(401)
    token = await machine.create_token("revoked", call=["store"])
    page = await console.open(machine.url, "machine?command=store", token=token)
    sent = record_commands(page)
    await page.route("**/v1/commands/*", revoke_first, times=1)
    await page.get_by_label("number", exact=True).fill("41")
    await button(page, "Run").click()
    await console.sign_in(machine.admin_token)
    await expect(page.get_by_role("alert")).to_contain_text("not applied, because the token was rejected")
    await expect(button(page, "numbers")).to_be_visible()
    assert len(sent) == 1
    assert 41 not in [row["key"] for row in (await machine.http.get("/v1/tables/numbers")).json()["rows"]]


async def test_a_sign_in_withdraws_the_offer_to_retry(console: Console, machine: Served) -> None:
    console.allow_disconnects()
    console.allow_statuses(401)
    token = await machine.create_token("retrying", call=["store"])
    page = await console.open(machine.url, "machine?command=store", token=token)
    await lose_next_response(page, "**/v1/commands/*")
    await page.get_by_label("number", exact=True).fill("7")
    await button(page, "Run").click()
    await expect(button(page, "Retry")).to_be_visible()
    await revoke(machine, "retrying")
    await console.sign_in(machine.admin_token)
    await expect(page.get_by_role("alert")).to_contain_text("The outcome is still unknown")
    await expect(button(page, "Retry")).to_have_count(0)


@pytest.mark.parametrize("gesture", ["double click", "held key"])
async def test_one_gesture_runs_a_command_once(console: Console, machine: Served, gesture: str) -> None:
    """The second half of the gesture comes after the response, when the button is enabled again."""
    page = await console.open(machine.url, "machine?command=store", token=machine.admin_token)
    sent, result = record_commands(page), page.get_by_label("Command result")
    await page.get_by_label("number", exact=True).fill("1")
    await (button(page, "Run").click() if gesture == "double click" else page.keyboard.down("Enter"))
    await expect(result).to_have_text("2")
    if gesture == "double click":
        await page.mouse.down(click_count=2)
        await page.mouse.up(click_count=2)
    else:
        await page.keyboard.down("Enter")
        await page.keyboard.up("Enter")
    await page.get_by_label("number", exact=True).fill("2")
    await button(page, "Run").click()
    await expect(result).to_have_text("3")
    assert len(sent) == 2


async def test_a_held_enter_key_adds_lines_but_submits_no_new_form(console: Console, store: Served) -> None:
    page = await console.open(store.url, "keys?prefix=held/")
    await button(page, "New key").focus()
    for control in (page.get_by_label("Key", exact=True), value(page)):
        for _ in range(3):
            await page.keyboard.down("Enter")
        await page.keyboard.up("Enter")
        await expect(control).to_be_focused()
        await value(page).focus()
    await expect(value(page)).to_have_value("\n\n\n")
    assert await get(store, "held/") is None


@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_restored_value_expires_again(console: Console, store: Served, has_ended: bool) -> None:
    console.allow_statuses(404)
    key = f"expires/{has_ended}"
    lease = (await store.http.post("/v1/leases", json={"ttl_seconds": 86400})).json()["lease"]
    first = await put(store, key, "first", "&ttl_seconds=600" if has_ended else f"&lease={lease}")
    await put(store, key, "second")
    page = await console.open(store.url, f"keys?key={key}")
    await expect(page.get_by_label("Current value")).to_have_text("second")
    for name in (f"Show revision {first['revision']}", "Restore in the editor", "Save"):
        await button(page, name).click()
    if has_ended:
        await button(page.get_by_role("dialog", name="Make the key permanent?"), "Cancel").click()
        await page.get_by_label("TTL in seconds").fill("7200")
        await button(page, "Save").click()
    await expect(page.get_by_label("Current value")).to_have_text("first")
    await expect(page.get_by_text(f"(TTL {2 if has_ended else 24} h)")).to_be_visible()
    assert (await lease_of(store, key) == lease) is not has_ended


async def test_a_restored_value_keeps_the_ttl_of_its_key(console: Console, store: Served) -> None:
    first = await put(store, "expires/own", "first", "&ttl_seconds=600")
    lease = (await put(store, "expires/own", "second", "&ttl_seconds=86400"))["lease"]
    page = await console.open(store.url, "keys?key=expires/own")
    await expect(page.get_by_label("Current value")).to_have_text("second")
    for name in (f"Show revision {first['revision']}", "Restore in the editor", "Save"):
        await button(page, name).click()
    await expect(page.get_by_label("Current value")).to_have_text("first")
    await expect(page.get_by_text("(TTL 24 h)")).to_be_visible()
    assert await lease_of(store, "expires/own") == lease


async def test_a_prefix_deletion_keeps_locks_unless_the_user_selects_them(console: Console, store: Served) -> None:
    for name in ("purge%2Fjob", "purge%2Fk%2Fleader"):
        (await store.http.post(f"/v1/locks/{name}", json={"ttl_seconds": 86400})).raise_for_status()
    for key in ("purge/job", "purge/jobs", "purge/job/x", b"purge/\xff"):
        await put(store, key, "")
    await put(store, "purge/session", "", "&ttl_seconds=86400")
    many = [{"put": f"purge/many/{number}", "value": ""} for number in range(1000)]
    (await store.http.post("/v1/batch", json={"operations": many})).raise_for_status()
    page = await console.open(store.url, "keys?prefix=purge/")
    await button(page, "Delete all…").click()
    dialog = page.get_by_role("dialog")
    await expect(dialog.get_by_role("listitem")).to_have_text(["purge/session", "purge/job", "purge/k/leader"])
    await console.check_accessibility()
    await button(dialog, "Delete 1,005 keys").click()
    await expect(page.get_by_text("Deleted 1,005 keys. Kept 2 held locks.")).to_be_visible()
    assert len((await store.http.get("/v1/locks?prefix=purge/")).json()["locks"]) == 2
    await button(page, "Delete all…").click()
    await dialog.get_by_label("Also delete the locks").check()
    await button(dialog, "Delete the selected locks").click()
    await expect(page.get_by_text("Deleted 2 keys.")).to_be_visible()


@pytest.mark.parametrize("way", ["back", "link"])
async def test_a_navigation_asks_before_it_discards_a_draft(console: Console, store: Served, way: str) -> None:
    await put(store, "draft/a", "old")
    page = await console.open(store.url, "keys?prefix=draft/")
    link, question = page.get_by_role("link", name="a", exact=True), page.get_by_role("dialog", name=DISCARD)

    async def leave() -> None:
        await (page.go_back() if way == "back" else page.get_by_role("link", name="draft/", exact=True).click())

    await link.click()
    await button(page, "Edit").click()
    await leave()  # An editor without changes closes without a question.
    await link.click()
    await button(page, "Edit").click()
    await value(page).fill("draft")
    for _ in range(2):
        await leave()
        await button(question, "Cancel").click()
        await expect(page).to_have_url(re.compile("key=draft"))
        await expect(value(page)).to_have_value("draft")
    await leave()
    await button(question, "Discard").click()
    await expect(link).to_be_visible()


async def test_a_reload_asks_only_while_there_is_a_draft(console: Console, store: Served) -> None:
    page = await console.open(store.url, "keys?key=reloaded/a")
    questions: list[str] = []

    async def stay(dialog: Dialog) -> None:
        questions.append(dialog.type)
        await dialog.dismiss()

    page.on("dialog", stay)
    await button(page, "Create").click()
    await value(page).fill("draft")
    async with page.expect_event("dialog"):
        await page.evaluate("setTimeout(() => location.reload())")
    await button(page, "Save").click()
    await expect(page.get_by_text("The key was saved.")).to_be_visible()
    await page.reload()
    await expect(page.get_by_label("Current value")).to_have_text("draft")
    assert questions == ["beforeunload"]


@pytest.mark.parametrize("keeps", [True, False])
async def test_a_sign_in_asks_whether_to_keep_a_draft(console: Console, secured_store: Served, keeps: bool) -> None:
    console.allow_statuses(401)
    token = await secured_store.create_token("drafting", read=["kept/"], write=["kept/"])
    page = await console.open(secured_store.url, "keys?prefix=kept/", token=token)
    await button(page, "New key").click()
    await page.get_by_label("Key", exact=True).fill("kept/a")
    await value(page).fill("draft")
    await revoke(secured_store, "drafting")
    await page.get_by_label("Keep my unsaved draft").set_checked(keeps)
    async with page.expect_response(lambda response: response.status == 401):
        await console.sign_in("wrong")
    await console.sign_in(secured_store.admin_token)
    await expect(button(page, "New key")).to_be_enabled(enabled=not keeps)
    if keeps:
        await button(page, "Save").click()
        await expect(page.get_by_label("Current value")).to_have_text("draft")
        assert await get(secured_store, "kept/a") == b"draft"


async def test_a_new_key_is_typed_after_its_prefix(console: Console, store: Served) -> None:
    page = await console.open(store.url, "keys?prefix=typed/config/")
    await button(page, "New key").click()
    await page.keyboard.type("cache")
    await expect(page.get_by_label("Key", exact=True)).to_have_value("typed/config/cache")


async def test_creating_an_existing_key_reports_that_it_exists(console: Console, store: Served) -> None:
    console.allow_statuses(412)
    lease = (await put(store, "taken/a", "old", "&ttl_seconds=86400"))["lease"]
    page = await console.open(store.url, "keys?prefix=taken/")
    await button(page, "New key").click()
    await page.get_by_label("Key", exact=True).fill("taken/a")
    await save(page, "new")
    await expect(page.get_by_role("alert")).to_contain_text("A key with this name already exists")
    await button(page, "Overwrite the existing key").click()
    await expect(page.get_by_label("Current value")).to_have_text("new")
    assert await lease_of(store, "taken/a") == lease


async def test_a_save_shows_its_progress(console: Console, store: Served) -> None:
    page = await console.open(store.url, "keys?key=slow/a")
    held: asyncio.Queue[Route] = asyncio.Queue()
    await page.route("**/v1/kv?*", lambda route: held.put_nowait(route), times=1)
    await button(page, "Create").click()
    await save(page, "new")
    await expect(page.get_by_text("Sending the change…")).to_be_visible()
    await expect(button(page, "Save")).to_be_disabled()
    await (await held.get()).continue_()
    await expect(page.get_by_text("Sending the change…")).to_have_count(0)


async def test_an_edit_directly_after_a_save_starts_with_the_saved_value(console: Console, store: Served) -> None:
    await put(store, "again/a", "0")
    page = await console.open(store.url, "keys?key=again/a")
    await button(page, "Edit").click()
    await page.route("**/v1/history?*", lambda _: None)  # The page receives no more updates.
    for text in ("1", "2"):
        await save(page, text)
        await button(page, "Edit").click()
        await expect(value(page)).to_have_value(text)


async def test_the_focus_survives_a_dialog_and_a_deletion(console: Console, store: Served) -> None:
    console.allow_statuses(404)
    await put(store, "focus/a", "")
    page = await console.open(store.url, "keys?prefix=focus/")
    await button(page, "Delete all…").click()
    await button(page, "Cancel").click()
    await expect(button(page, "Delete all…")).to_be_focused()
    await page.get_by_role("link", name="a", exact=True).click()
    for name in ("Delete…", "Delete 1 key"):
        await button(page, name).click()
    await expect(page.locator(":focus")).to_have_text("The key was deleted.")


async def test_back_and_reload_return_to_the_same_page_of_keys(console: Console, store: Served) -> None:
    keys = [{"put": f"paged/ +{number:03}", "value": ""} for number in range(101)]
    (await store.http.post("/v1/batch", json={"operations": keys})).raise_for_status()
    page = await console.open(store.url, "keys?prefix=paged/")
    first = column(page, "Keys", 1).first
    for expected in ("+050", "+100"):
        await button(page, "Next").click()
        await expect(first).to_have_text(expected)
    await first.get_by_role("link").click()
    await expect(button(page, "Edit")).to_be_visible()
    for go in (page.go_back, page.reload):
        await go()
        await expect(first).to_have_text("+100")
    await button(page, "Previous").click()
    await expect(first).to_have_text("+050")


async def test_leaving_asks_only_about_arguments_that_were_not_sent(console: Console, machine: Served) -> None:
    page = await console.open(machine.url, "machine?command=store&query=get", token=machine.admin_token)
    away, question = page.get_by_role("link", name="Load", exact=True), page.get_by_role("dialog", name=DISCARD)
    for label, action, result in (("number", "Run", "Command result"), ("name", "Run once", "Query result")):
        await page.get_by_label(label, exact=True).fill("5")
        await away.click()
        await button(question, "Cancel").click()
        await expect(page).to_have_url(re.compile("command=store"))
        await expect(page.get_by_label(label, exact=True)).to_have_value("5")
        await button(page, action).click()
        await expect(page.get_by_label(result)).to_be_visible()
    await away.click()
    await expect(button(page, "Pause")).to_be_visible()


@pytest.mark.parametrize("keeps", [True, False])
async def test_arguments_survive_a_selection_and_a_sign_in(console: Console, machine: Served, keeps: bool) -> None:
    console.allow_statuses(401)
    token = await machine.create_token("typing", admin=True)
    page = await console.open(machine.url, "machine?command=charge", token=token)
    selected, number = page.get_by_label("Selected command"), page.get_by_label("number", exact=True)
    await selected.select_option("store")
    await number.fill("6")
    for name, expected in (("charge", ""), ("store", "6")):
        await selected.select_option(name)
        await expect(number).to_have_value(expected)
    await revoke(machine, "typing")
    await page.get_by_label("Keep my unsaved draft").set_checked(keeps)
    await console.sign_in(machine.admin_token)
    await expect(selected).to_have_value("store" if keeps else "charge")
    await expect(number).to_have_value("6" if keeps else "")
    if keeps:
        await button(page, "Run").click()
        await expect(page.get_by_label("Command result")).to_have_text("7")
