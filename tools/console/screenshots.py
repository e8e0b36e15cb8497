"""Takes the screenshots in docs/images from real `oarlock dev` clusters (`make screenshots`).

To take only some of them, name their scenes, as in `python -m tools.console.screenshots usage`.
"""

import asyncio
import json
import pathlib
import sys
import tempfile

from playwright.async_api import Page, expect
from tests.console.browser import Console, chromium, console_tab
from tests.console.network import isolate_if_permitted
from tests.support.dev_cluster import DevCluster, dev_cluster
from tools.console import kubernetes_keys

ROOT = pathlib.Path(__file__).resolve().parents[2]
IMAGES = ROOT / "docs/images"
CHART_SECONDS = 25  # The load runs this long before and after the failover, so that the charts have something to show.
KEYS = {
    "app/config/checkout": {"currency": "EUR", "providers": ["card", "invoice"], "timeout_seconds": 30},
    "app/flags/new-search": {"enabled": True, "percent": 25},
    "app/flags/dark-mode": {"enabled": False},
    "app/services/api-1": {"address": "10.0.4.17:8080"},
    "app/services/api-2": {"address": "10.0.4.23:8080"},
    "app/limits": {"requests_per_second": 500, "burst": 1000},
    "app/maintenance": False,
    "app/schema-version": 42,
}


async def save(page: Page, name: str, last: str = "body") -> None:
    """Saves the page down to the element `last`. The font is fixed, because the system font varies by host."""
    await page.evaluate("document.documentElement.style.setProperty('--font', 'Inter, system-ui')")
    await page.mouse.move(0, 0)
    clip = await page.locator(last).evaluate(
        "(last) => ({x: 0, y: 0, width: innerWidth, height: scrollY + last.getBoundingClientRect().bottom})"
    )
    await page.screenshot(path=IMAGES / f"console-{name}.png", full_page=True, clip=clip)
    print(f"docs/images/console-{name}.png")


async def click(page: Page, name: str) -> None:
    await page.get_by_role("button", name=name, exact=True).click()


async def keys(console: Console, dev: DevCluster) -> None:
    for key, value in KEYS.items():
        dev.http.put(f"/v1/kv/{key}", content=json.dumps(value)).raise_for_status()
    page = await console.open(dev.url, "keys?prefix=app/")
    await expect(page.get_by_role("link", name="schema-version")).to_be_visible()
    await save(page, "keys")


async def failover(console: Console, dev: DevCluster) -> None:
    page = await console.open(dev.url, "playground")
    await click(page, "Start a load")
    await asyncio.sleep(CHART_SECONDS)
    await click(page, "Kill the leader")
    await expect(page.get_by_role("main")).to_contain_text("has replaced")
    await asyncio.sleep(CHART_SECONDS)
    await save(page, "playground")
    await page.emulate_media(color_scheme="dark")
    await page.get_by_role("link", name="Overview").click()
    await expect(page.get_by_role("region", name="Playground controls")).to_be_hidden()
    await expect(page.get_by_role("main")).to_contain_text("Degraded")
    await save(page, "overview")


async def state_machine(console: Console, dev: DevCluster) -> None:
    dev.http.post("/v1/commands/add", json={"seats": ["a1", "a2", "a3"]}).raise_for_status()
    page = await console.open(dev.url, "machine?command=hold&query=available&table=seats")
    await click(page, "Watch")
    commands = page.get_by_role("region", name="Commands")
    await commands.get_by_label("seat", exact=True).fill("a1")
    await commands.get_by_label("who", exact=True).fill("ann")
    await commands.get_by_role("button", name="Run", exact=True).click()
    await expect(page.get_by_role("group", name="Timers", exact=True)).to_contain_text("release")
    await expect(page.get_by_role("group", name="Rows", exact=True)).to_contain_text("ann")
    await save(page, "machine")


async def usage(console: Console, dev: DevCluster) -> None:
    kubernetes_keys.fill(dev.http)
    page = await console.open(dev.url, "usage?prefix=/registry/")
    await click(page, "Scan")
    await expect(page.get_by_role("figure", name="Treemap")).to_contain_text("secrets/")
    await save(page, "usage", last="[aria-label=Sizes]")


async def main(names: list[str]) -> None:
    IMAGES.mkdir(exist_ok=True)
    clusters = [
        ((), [keys, failover]),
        (("--machine", f"{ROOT}/examples/seats.py:Seats"), [state_machine]),
        ((), [usage]),
    ]
    async with chromium("--disable-lcd-text") as browser:
        for options, all_scenes in clusters:
            if not (scenes := [scene for scene in all_scenes if not names or scene.__name__ in names]):
                continue
            with tempfile.TemporaryDirectory() as directory, dev_cluster(pathlib.Path(directory), *options) as dev:
                for scene in scenes:
                    async with console_tab(browser, viewport={"width": 1200, "height": 800}) as console:
                        console.allow_statuses(503)
                        await scene(console, dev)


if __name__ == "__main__":
    isolate_if_permitted()
    asyncio.run(main(sys.argv[1:]))
