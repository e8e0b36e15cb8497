"""Tests the Keys view."""

import json

from playwright.async_api import Route, expect
from tests.console.browser import Console
from tests.console.clusters import Served
from tests.console.data_support import (
    MARKUP,
    address,
    button,
    check_no_markup,
    column,
    get,
    key_path,
    lose_next_response,
    put,
    save,
)

from oarlock.service.kv.browsing import MAX_EXAMINED


async def test_keys_are_listed_by_level_in_pages_and_stay_current(console: Console, store: Served) -> None:
    names = ["list/a/x", "list/a/y/z", *(f"list/k{number:02}" for number in range(51))]
    await store.http.post("/v1/batch", json={"operations": [{"put": name, "value": MARKUP} for name in names]})
    page = await console.open(store.url, "keys")
    await page.get_by_role("link", name="list/", exact=True).click()
    await expect(column(page, "Keys", 1)).to_have_text(["a/", *(f"k{number:02}" for number in range(49))])
    await button(page, "Next").click()
    await expect(column(page, "Keys", 2)).to_have_text([MARKUP, MARKUP])
    await console.check_accessibility()
    await check_no_markup(page)

    link = page.get_by_role("link", name="k50")
    await link.focus()
    await put(store, "list/k50", "changed")
    await put(store, "list/k51", b"\0\xff")
    await store.http.delete("/v1/kv/list/k49")
    await expect(column(page, "Keys", 2)).to_have_text(["changed", "binary: 00 ff"])
    await expect(link).to_be_focused()
    await store.http.delete("/v1/kv?prefix=list/k5")
    await expect(column(page, "Keys", 1).first).to_have_text("a/")

    await page.get_by_label("Prefix").fill("list/a/y")
    await page.keyboard.press("Enter")
    await expect(column(page, "Keys", 1)).to_have_text(["y/"])


async def test_unusual_keys_are_shown_unambiguously_and_reach_the_right_key(console: Console, store: Served) -> None:
    name = f"{MARKUP} %2e%?#&+=é".encode() + b"\\xff\xff\n\xef\xbb\xbf\xe2\x80\xae "
    shown = f"{MARKUP} %2e%?#&+=é" + r"\\xff\xff\x0a\xef\xbb\xbf\xe2\x80\xae\x20"
    key = b"odd//../" + name
    await put(store, key, MARKUP)
    page = await console.open(store.url, "keys?prefix=odd/")
    for step in ("/", "../", shown):
        await column(page, "Keys", 1).get_by_role("link", name=step, exact=True).click()
    await expect(page.get_by_label("Current value")).to_have_text(MARKUP)
    await button(page, "Edit").click()
    await save(page, "edited")
    await expect(page.get_by_label("Current value")).to_have_text("edited")
    assert await get(store, key) == b"edited"
    await button(page, "Delete…").click()
    await expect(page.get_by_role("dialog")).to_contain_text(f"odd//../{shown}")
    await check_no_markup(page)
    console.allow_statuses(404)  # The deletion can fall between the two requests of an update.
    await button(page, "Delete 1 key").click()
    await expect(page.get_by_text("This key does not exist.")).to_be_visible()
    assert await get(store, key) is None

    await page.get_by_role("link", name="All keys").click()
    await button(page, "New key").click()
    await page.get_by_label("Key", exact=True).fill(f"odd//../{shown}")
    await save(page, "created")
    await expect(column(page, "History", 2)).to_have_text(["Created", "Deleted", "Modified", "Created"])
    assert await get(store, key) == b"created"


async def test_keys_that_differ_only_in_an_invisible_character_look_different(console: Console, store: Served) -> None:
    for suffix in ("", "\u034f", "\u3164", "\ufe0f"):
        await put(store, f"twins/a{suffix}", "")
    page = await console.open(store.url, "keys?prefix=twins/")
    await expect(column(page, "Keys", 1)).to_have_text(["a", r"a\xcd\x8f", r"a\xe3\x85\xa4", r"a\xef\xb8\x8f"])


async def test_an_edit_changes_only_the_bytes_that_the_user_edited(console: Console, store: Served) -> None:
    cases = [
        (b"\xef\xbb\xbfa\r\nb\r\n", "c\n", b"\xef\xbb\xbfa\r\nb\r\nc\r\n"),
        (b"\n\ta ", "\n", b"\n\ta \n"),
        (b"a\r\nb\n", " 0d", b"a\r\nb\n\r"),
        (b"\xff\0", "Fe", b"\xff\0\xfe"),
    ]
    for number, (before, typed, after) in enumerate(cases):
        await put(store, f"bytes/{number}", before)
        page = await console.open(store.url, f"keys?key=bytes/{number}")
        await expect(page.get_by_role("heading", name=f"bytes/{number}")).to_be_visible()
        await button(page, "Edit").click()
        await save(page, await page.get_by_label("Value", exact=True).input_value() + typed)
        await expect(page.get_by_text("The key was saved.")).to_be_visible()
        assert await get(store, f"bytes/{number}") == after
    await expect(page.get_by_label("Current value")).to_contain_text("ff 00 fe")
    async with page.expect_download() as downloading:
        await button(page, "Download").click()
    assert (await (await downloading.value).path()).read_bytes() == b"\xff\0\xfe"
    await button(page, "Edit").click()
    await save(page, "f ff")
    await expect(page.get_by_role("alert")).to_contain_text("two hexadecimal digits")


async def test_json_is_indented_without_changing_its_numbers_or_fields(console: Console, store: Served) -> None:
    await put(store, "json/a", r'{"2":[18446744073709551617,1.10,{}],"1":"\",{","1":1e999}')
    indented = '{\n  "2": [\n    18446744073709551617,\n    1.10,\n    {}\n  ],\n  "1": "\\",{",\n  "1": 1e999\n}'
    page = await console.open(store.url, "keys?key=json/a")
    await button(page, "Edit").click()
    assert await page.get_by_label("Current value").text_content() == indented
    await save(page, "{")
    await button(page.get_by_role("dialog", name="Save invalid JSON?"), "Cancel").click()
    await page.get_by_label("Value", exact=True).fill(indented.replace("\n", ""))
    await button(page, "Indent JSON").click()
    await button(page, "Save").click()
    await expect(page.get_by_text("The key was saved.")).to_be_visible()
    assert await get(store, "json/a") == indented.encode()


async def test_a_concurrent_change_is_shown_and_not_overwritten(console: Console, store: Served) -> None:
    console.allow_statuses(412)
    first = (await put(store, "race/a", "first"))["revision"]
    page = await console.open(store.url, "keys?key=race/a")
    await button(page, "Edit").click()
    second = (await put(store, "race/a", MARKUP))["revision"]
    await expect(page.get_by_text("This key has changed since you started to edit it.")).to_be_visible()
    await save(page, "mine")
    await expect(page.get_by_label("Conflicting value")).to_have_text(MARKUP)
    await console.check_accessibility()
    await check_no_markup(page)
    third = (await put(store, "race/a", "third"))["revision"]
    await button(page, f"Overwrite revision {second}").click()
    await expect(page.get_by_label("Conflicting value")).to_have_text("third")
    assert await get(store, "race/a") == b"third"
    await button(page, f"Overwrite revision {third}").click()
    await expect(page.get_by_label("Current value")).to_have_text("mine")

    await button(page, f"Show revision {first}").click()
    await button(page, "Restore in the editor").click()
    await button(page, "Save").click()
    await expect(page.get_by_label("Current value")).to_have_text("first")

    await button(page, "Delete…").click()
    await put(store, "race/a", "last")
    await expect(page.get_by_label("Current value")).to_have_text("last")
    await button(page, "Delete 1 key").click()
    await expect(page.get_by_role("alert")).to_contain_text("The key was not deleted")
    assert await get(store, "race/a") == b"last"


async def test_an_edit_keeps_the_lease_of_the_key(console: Console, store: Served) -> None:
    console.allow_statuses(404, 412)
    lease = (await put(store, "leased/a", "1", "&ttl_seconds=86400"))["lease"]
    await put(store, f"leased/{MARKUP}", "", f"&lease={lease}")
    page = await console.open(store.url, "keys?key=leased/a")
    await expect(page.get_by_text("unless renewed (TTL 24 h)")).to_be_visible()
    await button(page, "Edit").click()
    await save(page, "2")
    await expect(page.get_by_label("Current value")).to_have_text("2")
    assert (await store.http.get(key_path("leased/a"))).headers["oarlock-lease"] == lease

    await page.get_by_role("link", name="All keys").click()
    await page.get_by_role("link", name="Leases").click()
    await page.get_by_role("link", name=lease).click()
    await expect(column(page, "Keys of the lease", 1)).to_have_text([f"leased/{MARKUP}", "leased/a"])
    await console.check_accessibility()
    await page.get_by_role("link", name="leased/a").click()
    await button(page, "Edit").click()
    await store.http.delete(f"/v1/leases/{lease}")
    await save(page, "3")
    await expect(button(page, "Create the key without a lease")).to_be_visible()
    assert await get(store, "leased/a") is None


async def test_a_prefix_deletion_never_deletes_more_than_was_confirmed(console: Console, store: Served) -> None:
    for key in (b"drop\xff/a", b"drop\xff/b/c", b"drop\xff0"):
        await put(store, key, "")
    page = await console.open(store.url, address("keys", "prefix", r"drop\xff/"))
    await button(page, "Delete all…").click()
    await expect(page.get_by_role("dialog", name="Delete 2 keys?")).to_be_visible()
    await put(store, b"drop\xff/late", "")
    await button(page, "Delete 2 keys").click()
    await expect(page.get_by_role("dialog", name="Delete 3 keys?")).to_contain_text("Nothing was deleted")
    assert await get(store, b"drop\xff/a") == b""
    await button(page, "Delete 3 keys").click()
    await expect(page.get_by_text("Deleted 3 keys.")).to_be_visible()
    assert [await get(store, key) for key in (b"drop\xff/late", b"drop\xff0")] == [None, b""]


async def test_a_write_with_an_unknown_outcome_is_resolved_by_a_retry(console: Console, store: Served) -> None:
    async def no_leader(route: Route) -> None:
        problem = {"status": 503, "code": "no_leader", "detail": "no leader", "outcome": "not_applied"}
        await route.fulfill(status=503, body=json.dumps(problem))

    console.allow_disconnects()
    console.allow_statuses(503)
    page = await console.open(store.url, "keys?prefix=lost/")
    await button(page, "New key").click()
    await page.get_by_label("Key", exact=True).fill("lost/a")
    await lose_next_response(page, "**/v1/kv?*")
    await save(page, "once")
    await expect(page.get_by_role("alert")).to_contain_text("The outcome is unknown.")
    assert await get(store, "lost/a") == b"once"
    await page.route("**/v1/kv?*", no_leader, times=1)
    await button(page, "Retry").click()
    await expect(page.get_by_role("alert")).to_contain_text("Cause: no leader")
    await button(page, "Retry").click()
    await expect(column(page, "History", 2)).to_have_text(["Created"])


async def test_a_token_for_one_prefix_can_browse_it_without_errors(console: Console, secured_store: Served) -> None:
    await put(secured_store, "team/a/config", "visible", "&ttl_seconds=86400")
    await put(secured_store, "team/b/config", "secret")
    token = await secured_store.create_token("keys-reader", read=["team/a/"])
    page = await console.open(secured_store.url, "keys", token=token)
    await page.get_by_role("link", name="team/a/").click()
    await expect(column(page, "Keys", 2)).to_have_text(["visible"])
    await expect(page.get_by_role("main").get_by_role("button")).to_have_text(["Go"])
    await page.get_by_role("link", name="config").click()
    await expect(page.get_by_label("Current value")).to_have_text("visible")
    await expect(column(page, "History", 2)).to_have_text(["Created"])
    await expect(button(page, "Edit")).to_be_hidden()
    assert console.errors() == []
    console.allow_statuses(403)
    await console.open(secured_store.url, "keys?key=team/b/config")
    await expect(page.get_by_role("alert").first).to_contain_text("may not read")
    await expect(page.get_by_text("secret")).to_have_count(0)


async def test_a_page_is_completed_after_many_deleted_keys(console: Console, store: Served) -> None:
    for start in range(0, MAX_EXAMINED + 1, 1000):
        operations = [{"put": f"swept/old/{number}", "value": ""} for number in range(start, start + 1000)]
        (await store.http.post("/v1/batch", json={"operations": operations})).raise_for_status()
    (await store.http.delete("/v1/kv?prefix=swept/old/")).raise_for_status()
    await put(store, "swept/old/last", "")
    page = await console.open(store.url, "keys?prefix=swept/")
    await expect(column(page, "Keys", 2)).to_have_text(["Has many deleted keys, and may be empty"])
    await page.get_by_role("link", name="old/").click()
    await expect(column(page, "Keys", 1)).to_have_text(["last"])
    await expect(page.get_by_text("because of many deleted keys")).to_be_visible()
