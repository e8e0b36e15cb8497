"""Tests the State machine view."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, Locator, Page, expect
from tests.console.browser import Console, console_tab
from tests.console.clusters import Served, serve
from tests.console.data_support import MARKUP, button, check_no_markup, column, lose_next_response
from tests.support.board_machine import Board
from tests.support.client_certificates import certifying_member
from tests.support.mounted_member import mounted_member
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.long


LARGE = 2**64 + 1


@pytest.fixture(scope="module")
async def machine(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Served]:
    options = ["--machine", "tests.console.example_machine:Examples"]
    async with serve(tmp_path_factory.mktemp("machine"), "a", options=options, authentication=True) as served:
        yield served


def cards(page: Page) -> tuple[Locator, Locator]:
    return page.get_by_role("region", name="Commands"), page.get_by_role("region", name="Queries")


async def fill(card: Locator, values: dict[str, str]) -> None:
    for label, value in values.items():
        await card.get_by_label(label, exact=True).fill(value)


async def test_commands_change_the_live_query_the_tables_and_the_timers(console: Console, machine: Served) -> None:
    page = await console.open(machine.url, "machine?command=add&query=available", token=machine.admin_token)
    commands, queries = cards(page)
    await button(queries, "Watch").click()
    await expect(queries.get_by_label("Query result")).to_have_text("[]")
    for _ in range(3):
        await button(commands, "Add to seats").click()
    await fill(commands, {"seats[1]": "a1", "seats[2]": "removed", "seats[3]": "a2"})
    await button(commands, "Remove seats[2]").click()
    await button(commands, "Run").click()
    await expect(queries.get_by_label("Query result")).to_have_text('[ "a1", "a2" ]')

    await commands.get_by_label("Selected command").select_option("hold")
    await fill(commands, {"seat": "a1", "who": "<b>ann"})
    await page.keyboard.press("Enter")
    await expect(queries.get_by_label("Query result")).to_have_text('[ "a2" ]')
    await button(page, "seats").click()
    await expect(column(page, "Rows", 2).first).to_have_text('{"holder": "<b>ann", "ticket": null}')
    await expect(column(page, "Timers", 2)).to_have_text(["daily Every 24 h", "release"])
    await expect(column(page, "Timers", 3).last).to_have_text('{"seat": "a1", "who": "<b>ann"}')

    console.allow_statuses(409)
    await fill(commands, {"seat": MARKUP})
    await button(commands, "Run").click()
    await expect(commands.get_by_role("alert")).to_contain_text(f"(no_such_seat). there is no seat {MARKUP}")
    await console.check_accessibility()
    await check_no_markup(page)


async def test_an_administrator_retries_and_discards_failed_timers(console: Console, tmp_path: Path) -> None:
    console.allow_disconnects()
    options = ["--machine", "tests.console.example_machine:Examples"]
    async with serve(tmp_path, "a", options=options, authentication=True, expected=["timer_failed"]) as served:
        for number in (2**53 + 1, 2):
            arguments = {"note": MARKUP, "number": number}
            (await served.http.post("/v1/commands/schedule_charge", json=arguments)).raise_for_status()
        page = await console.open(served.url, "overview", token=served.admin_token)
        await page.get_by_role("link", name="Show the failed timers").click()
        card = page.get_by_role("region", name="Failed timers")
        await expect(column(card, "Failed timers", 4)).to_contain_text([str(2**53 + 1), '"number": 2'])
        await expect(column(card, "Failed timers", 5)).to_contain_text([MARKUP, MARKUP])
        await check_no_markup(page)
        await console.check_accessibility()

        first, second = (timer["id"] for timer in (await served.http.get("/v1/timers/failed")).json()["timers"])
        await button(card, f"Discard timer {first}").click()
        await button(page.get_by_role("dialog"), "Cancel").click()
        (await served.http.post("/v1/commands/store", json={"number": 2})).raise_for_status()
        await lose_next_response(page, "**/v1/timers/failed/retry?*")
        await button(card, f"Retry timer {second}").click()
        await button(card, "Retry").click()
        await expect(card).to_contain_text(f"Timer {second} is due again.")
        await expect(column(card, "Failed timers", 1)).to_have_text([str(first)])
        await button(card, f"Discard timer {first}").click()
        await button(page.get_by_role("dialog"), "Discard").click()
        await expect(card).to_contain_text("There are no failed timers.")
        rows = (await served.http.get("/v1/tables/numbers")).json()["rows"]
        assert [(row["key"], row["value"]) for row in rows] == [(2, 0)]


async def test_embedded_console_runs_a_query_once_and_watches_it(console: Console, tmp_path: Path) -> None:
    async with mounted_member(tmp_path, Board, console=True, token="a-secret-of-all-members") as (member, url):
        page = await console.open(url, "machine?query=inverse", token="a-secret-of-all-members")
        _, queries = cards(page)
        result = queries.get_by_label("Query result")
        console.allow_statuses(409)
        await fill(queries, {"player": "1"})
        await button(queries, "Run once").click()
        await expect(queries.get_by_role("alert")).to_contain_text("The query failed (unknown_player).")
        await member.do(Board.set, 1, 2)
        await button(queries, "Run once").click()
        await expect(result).to_have_text("0.5")
        await expect(button(queries, "Stop")).to_be_hidden()
        assert member._runner.node.metrics.live_query_evaluations == 0
        await console.check_accessibility()
        await button(queries, "Watch").click()
        await expect(queries).to_contain_text("Live")
        await member.do(Board.set, 1, 4)
        await expect(result).to_have_text("0.25")
        await page.get_by_role("link", name="Overview").click()
        await expect(page.get_by_role("main")).to_contain_text("mounted")
        await page.goto("about:blank")


async def test_a_command_is_applied_once_and_large_integers_stay_exact(console: Console, machine: Served) -> None:
    console.allow_disconnects()
    for number in range(25):
        (await machine.http.post("/v1/commands/store", json={"number": number})).raise_for_status()
    page = await console.open(machine.url, "machine?command=store&table=numbers", token=machine.admin_token)
    commands, _ = cards(page)
    await fill(commands, {"number": "1.5"})
    await button(commands, "Run").click()
    await expect(commands.get_by_role("alert")).to_contain_text("number must be an integer")
    await fill(commands, {"number": str(LARGE)})
    await lose_next_response(page, "**/v1/commands/store?last_attempt=true")
    await button(commands, "Run").click()
    await button(commands, "Retry").click()
    await expect(commands.get_by_label("Command result")).to_have_text(str(LARGE + 1))
    await button(page, "Next").click()
    await expect(column(page, "Rows", 1)).to_have_text([str(LARGE)])
    await expect(column(page, "Rows", 2)).to_have_text([str(LARGE + 2)])
    await page.get_by_label("First key").fill("24")
    await page.keyboard.press("Enter")
    await expect(column(page, "Rows", 1)).to_have_text(["24", str(LARGE)])
    await button(page, "calls").click()
    await expect(column(page, "Rows", 1)).to_have_text(["26"])


async def test_forms_send_exactly_the_values_that_they_show(console: Console, machine: Served) -> None:
    token = await machine.create_token("caller", call=["echo", "put", "get", "holder"])
    page = await console.open(machine.url, "machine?query=echo", token=token)
    commands, queries = cards(page)
    await expect(commands.get_by_label("Selected command").get_by_role("option")).to_have_text(["put"])
    await expect(page.get_by_text("Only an administrator can see the tables and timers.")).to_be_visible()
    await button(queries, "Watch").click()
    await expect(queries.get_by_role("alert")).to_contain_text("Enter a value for size.")
    await queries.get_by_label("size", exact=True).select_option(label="<b>small")
    await queries.get_by_label("code", exact=True).select_option(label="9007199254740993")
    await fill(queries, {"price": "0.10", "extra": f'{{"n": {2**63 + 3}}}'})
    await button(queries, "Watch").click()
    start, result = f"('SMALL', '0.10', 9007199254740993, {{'n': {2**63 + 3}}}", queries.get_by_label("Query result")
    tree = f"Tree(weight={2**63 + 1}, children=())"
    await expect(result).to_have_text(f"\"{start}, None, 'untitled', False, {tree}, ['default'])\"")

    await queries.get_by_label("note is null").uncheck()
    await queries.get_by_label("urgent").select_option("true")
    await fill(queries, {"title": ""})
    for name in ("note", "title"):
        await queries.get_by_label(f"Send empty text as {name}").check()
    for name in ("Add to garden.tree.children", "Add to tags", "Remove tags[1]"):
        await button(queries, name).click()
    await button(queries, "Watch").click()
    tree = f"Tree(weight={2**63 + 1}, children=(Tree(weight=1, children=()),))"
    await expect(result).to_have_text(f"\"{start}, '', '', True, {tree}, [])\"")
    await console.check_accessibility()
    await check_no_markup(page)

    console.allow_statuses(400, 409)
    await queries.get_by_label("Selected query").select_option("get")
    await fill(queries, {"name": "a&b=%#"})
    for _ in range(8):  # A browser has only six connections to a host, so each query must close the previous one.
        await button(queries, "Watch").click()
        await expect(result).to_have_text("null")
    await fill(commands, {"name": "a&b=%#", "percent": "150", "author": "eve"})
    await button(commands, "Run").click()
    await expect(commands.get_by_role("alert")).to_contain_text("percent")
    await fill(commands, {"percent": "50"})
    await button(commands, "Run").click()
    await expect(result).to_have_text('{ "name": "a&b=%#", "percent": 50, "users": [] }')

    await queries.get_by_label("Selected query").select_option("holder")
    await button(queries, "Watch").click()
    await expect(queries.get_by_role("alert")).to_contain_text("no_such_seat")
    await expect(queries.get_by_text("Stopped")).to_be_visible()


async def test_more_than_six_live_queries_work_with_tls(browser: Browser, tmp_path: Path) -> None:
    options = ["--machine", "tests.console.example_machine:Examples"]
    async with (
        certifying_member(tmp_path, *options, ca_option="") as member,
        console_tab(browser, ignore_https_errors=True) as console,
    ):
        page = await console.open(member.url, "machine?command=add&query=available")
        # These streams stand for other windows, which would each need their own browser process.
        await page.evaluate("""() => {
            window.results = [];
            for (let i = 0; i < 8; i++) {
                const source = new EventSource("/v1/queries/available");
                source.addEventListener("result", (event) => { results[i] = event.data; });
            }
        }""")
        commands, queries = cards(page)
        await button(queries, "Watch").click()
        await button(commands, "Add to seats").click()
        await fill(commands, {"seats[1]": "a1"})
        await button(commands, "Run").click()
        await expect(queries.get_by_label("Query result")).to_have_text('[ "a1" ]')
        await async_wait_until(lambda: page.evaluate("results.filter((data) => data.includes('a1')).length === 8"))


async def test_the_load_of_a_state_machine_has_callers_but_no_prefixes(console: Console, machine: Served) -> None:
    headers = {"authorization": f"Bearer {await machine.create_token('box-office', call=['add'])}"}
    (await machine.http.post("/v1/commands/add", json={"seats": []}, headers=headers)).raise_for_status()
    page = await console.open(machine.url, "load", token=machine.admin_token)
    await button(page, "60 s").click()
    await expect(column(page, "Callers", 1)).to_contain_text(["box-office"])
    await expect(page.get_by_role("heading", level=2)).to_have_text(["Callers", "Slow requests", "Members"])
    await expect(page.get_by_role("navigation").get_by_role("link")).to_have_text(["Overview", "State machine", "Load"])
