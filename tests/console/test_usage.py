"""Tests the Usage view."""

import itertools
import json
import random

import pytest
from playwright.async_api import Locator, Page, expect
from tests.console.browser import PHONE, Console, run_module
from tests.console.clusters import Served
from tests.console.data_support import MARKUP, address, button, check_no_markup, column, put
from tests.console.faulty_proxy import faulty_proxy

pytestmark = pytest.mark.long


async def put_kib(served: Served, key: str, kib: int) -> None:
    await put(served, key, "x" * (1024 * kib - len(key)))


def tile(page: Page, name: str) -> Locator:
    return page.locator(".usage-tile").filter(has=page.get_by_text(name, exact=True))


async def area(element: Locator) -> float:
    return await element.evaluate("(element) => element.offsetWidth * element.offsetHeight")


async def test_the_treemap_and_the_table_show_live_bytes_and_history(console: Console, store: Served) -> None:
    for key, kib in (("big/a/1", 40), ("big/b/1", 20), ("busy/k", 20), ("busy/k", 10), ("gone/k", 10)):
        await put_kib(store, f"sizes/{key}", kib)
    await store.http.delete("/v1/kv?prefix=sizes/gone/")
    page = await console.open(store.url, "keys?prefix=sizes/")
    await page.get_by_role("link", name="Show usage").click()
    await button(page, "Scan").click()
    await expect(column(page, "Sizes", 1)).to_have_text(["big/", "busy/", "gone/ Deleted"])
    await expect(column(page, "Sizes", 2)).to_have_text(["60%", "30%", "10%"])
    await expect(page.get_by_role("definition")).to_have_text(["100 KiB", "70 KiB", "30 KiB", "3", "6"])
    await expect(column(page, "Largest keys", 1)).to_have_text(["big/a/1", "busy/k", "big/b/1", "gone/k Deleted"])
    await expect(tile(page, "a/")).to_be_visible()
    total_area = await area(page.get_by_role("figure", name="Treemap"))
    shares = [await area(group) / total_area for group in await page.locator(".usage-group").all()]
    assert shares == pytest.approx([0.6, 0.3, 0.1], abs=0.01)
    busy = page.get_by_title("sizes/busy/k")
    assert await area(busy.locator(".usage-history")) / await area(busy) == pytest.approx(2 / 3, abs=0.01)
    await console.check_accessibility()

    await button(page, "History").click()
    await expect(column(page, "Sizes", 5)).to_have_text(["20 KiB", "10 KiB", "0 B"])
    await expect(tile(page, "big/")).to_have_count(0)
    await page.set_viewport_size(PHONE)
    await page.get_by_role("figure", name="Treemap").scroll_into_view_if_needed()
    await expect(tile(page, "gone/")).to_be_in_viewport(ratio=0.9)
    await page.get_by_title("sizes/gone/k").click()
    await expect(column(page, "History", 2)).to_have_text(["Deleted", "Created"])


async def test_scans_run_only_on_demand_and_their_results_are_kept(console: Console, store: Served) -> None:
    for key, kib in (("a/x", 3), ("a/y", 2), ("b/z", 1)):
        await put_kib(store, f"drill/{key}", kib)
    scans = []
    console.page.on("request", lambda request: "/v1/usage" in request.url and scans.append(request.url))
    page = await console.open(store.url, "usage?prefix=drill/")
    names, path = column(page, "Sizes", 1), page.get_by_role("group", name="Path")
    await button(page, "Scan").press("Enter")
    await expect(button(page, "Scan again")).to_be_focused()
    await names.get_by_role("link", name="a/").press("Enter")
    await expect(names).to_have_text(["x", "y"])
    await page.get_by_role("link", name="Browse these keys").click()
    await expect(column(page, "Keys", 1)).to_have_text(["x", "y"])
    await page.go_back()
    await expect(names).to_have_text(["x", "y"])
    await path.get_by_role("link", name="All keys").click()
    await expect(button(page, "Scan")).to_be_visible()
    await console.check_accessibility()
    await page.go_back()
    await path.get_by_role("link", name="drill/").click()
    await expect(names).to_have_text(["a/", "b/"])
    assert len(scans) == 2

    await put_kib(store, "drill/a/new", 4)
    await button(page, "Scan again").click()
    await expect(column(page, "Sizes", 3)).to_have_text(["9 KiB", "1 KiB"])
    await tile(page, "a/").click()
    await expect(names).to_have_text(["new", "x", "y"])
    await console.open(store.url, "usage?prefix=drill/none")
    await expect(page.get_by_text("There are no keys and no history")).to_be_visible()


async def test_small_entries_are_added_up(console: Console, store: Served) -> None:
    operations = [{"put": f"many/all/{number:03}", "value": "x"} for number in range(250)]
    (await store.http.post("/v1/batch", json={"operations": operations})).raise_for_status()
    page = await console.open(store.url, "usage?prefix=many/all/")
    await button(page, "Scan").click()
    await expect(column(page, "Sizes", 1)).to_have_text([f"{number:03}" for number in range(10)])
    await button(page, "Show all 201 rows").click()
    await expect(column(page, "Sizes", 1).last).to_have_text("(other)")
    await expect(column(page, "Sizes", 6).last).to_have_text("50")
    await button(page, "History").click()
    await expect(page.get_by_text("History: none.")).to_be_visible()


@pytest.mark.parametrize(("root", "suffix"), [("flat/", ""), ("nested/", "/data")])
async def test_the_map_names_a_prefix_whose_small_keys_fill_the_store(
    console: Console, store: Served, root: str, suffix: str
) -> None:
    for start in range(0, 5000, 250):
        keys = [f"{root}sessions/{number:036}{suffix}" for number in range(start, start + 250)]
        operations = [{"put": key, "value": "x"} for key in keys]
        (await store.http.post("/v1/batch", json={"operations": operations})).raise_for_status()
    await put(store, f"{root}config", "x")
    page = await console.open(store.url, f"usage?prefix={root}")
    await button(page, "Scan").click()
    await expect(tile(page, "sessions/")).to_be_visible()
    await expect(column(page, "Sizes", 1)).to_have_text(["sessions/", "config"])


async def test_the_large_parts_of_a_dominant_prefix_keep_its_name(console: Console, store: Served) -> None:
    for key, kib in (("pods/a", 3), ("secrets/a", 5)):
        await put_kib(store, f"dominant/registry/{key}", kib)
    page = await console.open(store.url, "usage?prefix=dominant/")
    await button(page, "Scan").click()
    await expect(column(page, "Sizes", 1)).to_have_text(["registry/secrets/", "registry/pods/"])
    await expect(tile(page, "registry/secrets/")).to_be_visible()


async def test_unusual_names_stay_text_and_lead_to_the_right_key(console: Console, store: Served) -> None:
    name = f"{MARKUP}%2e?#&{'w' * 300}"
    await put(store, b"raw\xff/" + name.encode() + b"\\\xfe\n\xe2\x80\xae/..", "found")
    await put(store, b"raw\xff/", "x" * 100)
    shown = name + r"\\\xfe\x0a\xe2\x80\xae/"
    page = await console.open(store.url, address("usage", "prefix", r"raw\xff/"))
    await button(page, "Scan").click()
    await expect(column(page, "Sizes", 1)).to_have_text([shown, r"raw\xff/"])
    await check_no_markup(page)
    await tile(page, shown).click()
    await expect(column(page, "Sizes", 1)).to_have_text([".."])
    await console.check_accessibility()
    await tile(page, "..").click()
    await expect(page.get_by_label("Current value")).to_have_text("found")


async def test_a_token_can_scan_only_its_prefixes(console: Console, secured_store: Served) -> None:
    for key in ("tenant/a/own", "tenant/b/foreign"):
        await put(secured_store, key, "x")
    token = await secured_store.create_token("usage-reader", read=["tenant/a/"])
    page = await console.open(secured_store.url, "usage", token=token)
    await page.get_by_role("link", name="tenant/a/").click()
    await button(page, "Scan").click()
    await expect(column(page, "Sizes", 1)).to_have_text(["own"])
    await page.get_by_role("link", name="tenant/", exact=True).click()
    await expect(page.get_by_text("Your token may read only")).to_be_visible()
    await expect(page.get_by_role("main").get_by_role("button")).to_have_text(["Go"])


async def test_a_scan_shows_progress_and_can_be_canceled_or_fail(console: Console, store: Served) -> None:
    await put(store, "stalled-scan/k", "x")
    progress = b'HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\n%s\r\n{"scanned": 12000}\n'
    problem = json.dumps({"status": 503, "code": "not_ready", "detail": "the member is stopping"}).encode()
    async with faulty_proxy(store.url) as proxy:
        page = await console.open(proxy.url, "usage?prefix=stalled-scan/")
        proxy.responses[b"GET /v1/usage"] = progress % b""
        await button(page, "Scan").click()
        await expect(page.get_by_text("Scanning… 12,000 changes read")).to_be_visible()
        async with page.expect_event("requestfailed", lambda request: "/v1/usage" in request.url):
            await button(page, "Cancel").click()
        for ending, message in ((b'{"keys":', "did not respond"), (problem + b"\n", "is stopping")):
            proxy.responses[b"GET /v1/usage"] = progress % b"connection: close\r\n" + ending
            await button(page, "Scan").click()
            await expect(page.get_by_role("alert")).to_have_text(f"The scan failed. The member {message}.")
        proxy.responses.clear()
        await button(page, "Scan").click()
        await expect(column(page, "Sizes", 1)).to_have_text(["k"])
        await expect(page.get_by_role("alert")).to_have_count(0)


async def test_boxes_are_proportional_and_do_not_overlap(console: Console, store: Served) -> None:
    page, rng = await console.open(store.url, "usage"), random.Random(1)
    for count in (1, 2, 7, 200):
        amounts = sorted((10 ** rng.uniform(0, 6) for _ in range(count)), reverse=True)
        boxes = await run_module(page, "views/usage/layout.js", "(m, sizes) => m.squarify(sizes, 900, 400)", amounts)
        shares = [box["width"] * box["height"] / (900 * 400) for box in boxes]
        assert shares == pytest.approx([amount / sum(amounts) for amount in amounts])
        edges = [(b["left"], b["top"], b["left"] + b["width"] - 1e-3, b["top"] + b["height"] - 1e-3) for b in boxes]
        assert all(min(left, top) >= 0 and right <= 900 and bottom <= 400 for left, top, right, bottom in edges)
        for a, b in itertools.combinations(edges, 2):
            assert a[2] <= b[0] or b[2] <= a[0] or a[3] <= b[1] or b[3] <= a[1]
