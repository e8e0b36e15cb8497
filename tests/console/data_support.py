"""Provides what the tests of the views for keys, locks and state machines share."""

import base64
from typing import Any
from urllib.parse import quote

from playwright.async_api import Locator, Page, Route, expect
from tests.console.clusters import Served

MARKUP = '<img src=x onerror="window.injected=1"><b>&amp;'


def key_path(key: bytes | str) -> str:
    encoded = base64.urlsafe_b64encode(key.encode() if isinstance(key, str) else key)
    return f"/v1/kv?key_b64={encoded.decode()}"


def address(view: str, parameter: str, shown: str) -> str:
    return f"{view}?{parameter}={quote(shown, safe='')}"


async def put(served: Served, key: bytes | str, value: bytes | str, query: str = "") -> dict[str, Any]:
    return (await served.http.put(key_path(key) + query, content=value)).raise_for_status().json()


async def get(served: Served, key: bytes | str) -> bytes | None:
    response = await served.http.get(key_path(key))
    return None if response.status_code == 404 else response.raise_for_status().content


def button(parent: Page | Locator, name: str) -> Locator:
    return parent.get_by_role("button", name=name, exact=True)


async def save(page: Page, text: str) -> None:
    await page.get_by_label("Value", exact=True).fill(text)
    await button(page, "Save").click()


def column(page: Page | Locator, table: str, number: int) -> Locator:
    """Returns the cells of a table's column. The first column has the number 1."""
    return page.get_by_role("group", name=table, exact=True).locator(f"tbody td:nth-child({number})")


async def check_no_markup(page: Page) -> None:
    await expect(page.locator("main img, main b, dialog img, dialog b")).to_have_count(0)
    assert await page.evaluate("window.injected") is None


async def lose_next_response(page: Page, pattern: str) -> None:
    """Lets the next request that matches the pattern reach the member, but withholds its response from the page."""

    async def lose(route: Route) -> None:
        await route.fetch()
        await route.abort("connectionreset")

    await page.route(pattern, lose, times=1)
