"""Tests that the console shows and sends its users' text exactly, and that no character can disguise a key."""

from collections.abc import AsyncIterator

import pytest
from playwright.async_api import expect
from tests.console.browser import Console
from tests.console.clusters import Served, serve
from tests.console.data_support import button, column, get, put

pytestmark = pytest.mark.long

NOTES = """
from oarlock import Machine, Rejected, Table, command, query

class Notes(Machine):
    notes: Table[str, int]

    @command
    def add(self, name: str) -> None:
        self.notes[name] = 1

    @command
    def reject(self, message: str) -> None:
        raise Rejected(message, code="custom")

    @query
    def doubt(self, message: str) -> None:
        raise Rejected(message)

    @query
    def echo(self, title: str = "untitled", note: str | None = None) -> str:
        return repr((title, note))
"""
FAMILY, HEART, PERSIAN = "👨\u200d👩\u200d👧", "❤\ufe0f", "می\u200cخوریم"
SCOTLAND = "🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f"


@pytest.fixture(scope="module")
async def notes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Served]:
    root = tmp_path_factory.mktemp("notes")
    (root / "notes.py").write_text(NOTES)
    async with serve(root, "a", options=["--machine", f"{root}/notes.py:Notes"]) as served:
        yield served


async def test_a_rejection_is_shown_as_the_class_wrote_it(console: Console, notes: Served) -> None:
    console.allow_statuses(409)
    page, message = await console.open(notes.url, "machine?command=reject&query=doubt"), "bob has  no account\nat all?"
    for title, action in (("Commands", "Run"), ("Queries", "Run once"), ("Queries", "Watch")):
        card = page.get_by_role("region", name=title)
        await card.get_by_label("message", exact=True).fill(f"{message} {action}")
        await button(card, action).click()
        await expect(card.get_by_role("alert")).to_contain_text(f"at all? {action}")
        assert (await card.get_by_role("alert").inner_text()).endswith(f"{message} {action}")
    await console.check_accessibility()


async def test_a_blank_optional_field_is_sent_as_empty_text_only_on_request(console: Console, notes: Served) -> None:
    page = await console.open(notes.url, "machine?query=echo")
    card = page.get_by_role("region", name="Queries")
    await card.get_by_label("title", exact=True).fill("")
    await button(card, "Run once").click()
    await expect(card.get_by_label("Query result")).to_have_text("\"('untitled', None)\"")
    await card.get_by_label("note is null").uncheck()
    await button(card, "Run once").click()
    await expect(card.get_by_role("alert")).to_have_text("Enter a value for note.")
    for name in ("title", "note"):
        await card.get_by_label(f"Send empty text as {name}").check()
    await button(card, "Run once").click()
    await expect(card.get_by_label("Query result")).to_have_text("\"('', '')\"")
    await console.check_accessibility()


async def test_indenting_json_keeps_the_final_newline(console: Console, store: Served) -> None:
    await put(store, "indented/a", '{"a":1}\r\n')
    page = await console.open(store.url, "keys?key=indented/a")
    for name in ("Edit", "Indent JSON", "Save"):
        await button(page, name).click()
    await expect(page.get_by_text("The key was saved.")).to_be_visible()
    assert await get(store, "indented/a") == b'{\r\n  "a": 1\r\n}\r\n'


async def test_only_the_characters_that_could_disguise_a_key_are_escaped(console: Console, store: Served) -> None:
    shown = {name: name for name in (FAMILY, HEART, PERSIAN, SCOTLAND)} | {
        "ad\u200dmin": r"ad\xe2\x80\x8dmin",
        "admin\ufe0f": r"admin\xef\xb8\x8f",
        "admin\U000e0067": r"admin\xf3\xa0\x81\xa7",
        "\u202enimda": r"\xe2\x80\xaenimda",
        f"{FAMILY}\u200d": rf"{FAMILY}\xe2\x80\x8d",
        f"{HEART}\ufe0f": rf"{HEART}\xef\xb8\x8f",
        "می\u200c": "می" + r"\xe2\x80\x8c",
        "در\u200cب": "در" + r"\xe2\x80\x8c" + "ب",  # These two letters do not join even without the non-joiner.
    }
    for name in shown:
        await put(store, f"scripts/{name}", name)
    page = await console.open(store.url, "keys?prefix=scripts/")
    names = column(page, "Keys", 1).get_by_role("link")
    await expect(names).to_have_count(len(shown))
    assert await names.all_text_contents() == [shown[name] for name in sorted(shown)]
    await names.nth(sorted(shown).index(PERSIAN)).click()
    assert await page.get_by_label("Current value").text_content() == PERSIAN


async def test_a_preview_keeps_spaces_and_marks_line_breaks(console: Console, store: Served) -> None:
    await put(store, "previews/a", f" {FAMILY}  {PERSIAN}\u3000b\n\u202ec")
    page = await console.open(store.url, "keys?prefix=previews/")
    assert await page.locator(".data-preview").inner_text() == f" {FAMILY}  {PERSIAN}\u3000b↵" + r"\xe2\x80\xaec"


async def test_invisible_characters_cannot_disguise_the_key_of_a_table(console: Console, notes: Served) -> None:
    for name in ("ann", "ann\u200b", "\u202enna", FAMILY):
        (await notes.http.post("/v1/commands/add", json={"name": name})).raise_for_status()
    page = await console.open(notes.url, "machine")
    await expect(column(page, "Rows", 1)).to_have_count(4)
    assert await column(page, "Rows", 1).all_text_contents() == ['"ann"', r'"ann\u200b"', r'"\u202enna"', f'"{FAMILY}"']
