"""Drives the console in Chromium, and records every error that the browser reports.

The page's Content-Security-Policy forbids `eval`, which `page.wait_for_function` needs. Wait with `expect` instead.
"""

import contextlib
import functools
import re
import shutil
from collections.abc import AsyncIterator
from typing import Any

from playwright.async_api import Browser, ConsoleMessage, Page, async_playwright, expect
from tools.console.check import HERE as CONSOLE_TOOLS
from tools.programs.npm import node_modules

TIMEOUT_MS = 60_000
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 390, "height": 800}
_OFFLINE_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]
_TEST_NAMES_FLAG = "--host-resolver-rules=MAP *.test 127.0.0.1"  # Names below .test stand for other sites.
_RUN_AXE = """async () => (await axe.run({preload: false, resultTypes: ["violations"]})).violations
    .filter((violation) => ["serious", "critical"].includes(violation.impact))
    .flatMap((violation) => violation.nodes.map((node) => `${violation.id}: ${node.html} ${node.failureSummary}`))"""
_SCROLLING_TABLES = """[...document.querySelectorAll(".table-scroll")]
    .filter((table) => table.scrollWidth > table.clientWidth)
    .map((table) => `${table.ariaLabel} (${table.scrollWidth} of ${table.clientWidth} pixels)`)"""

expect.set_options(timeout=TIMEOUT_MS)


@contextlib.asynccontextmanager
async def chromium(*flags: str) -> AsyncIterator[Browser]:
    program = shutil.which("chromium") or shutil.which("chromium-browser")
    assert program, "the console's tests require Chromium; install it, for example with `apt-get install chromium`"
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(
            executable_path=program, args=[*_OFFLINE_FLAGS, _TEST_NAMES_FLAG, *flags]
        )
        try:
            yield browser
        finally:
            await browser.close()


class Console:
    """One browser tab. `errors` returns the console errors and uncaught exceptions that the test did not allow."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self._errors: list[str] = []
        self._allowed: list[str] = []
        page.on("console", self._record)
        page.on("pageerror", lambda error: self._errors.append(f"uncaught: {error.stack or error}"))

    def _record(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            self._errors.append(f"{message.text} ({message.location['url']})")

    def allow_statuses(self, *statuses: int) -> None:
        """Allows these HTTP statuses. Chromium logs every error response, even if the page handles it."""
        self._allowed += [f"Failed to load resource: the server responded with a status of {one}" for one in statuses]

    def allow_disconnects(self) -> None:
        """Allows the network errors that Chromium logs while a member is down."""
        self._allowed.append("Failed to load resource: net::ERR_(CONNECTION|EMPTY|INCOMPLETE|SOCKET|CONTENT_LENGTH)")

    def errors(self) -> list[str]:
        return [error for error in self._errors if not any(re.match(allowed, error) for allowed in self._allowed)]

    async def open(self, url: str, route: str = "", *, token: str = "") -> Page:
        """Opens the console of the member at `url`. `route` is a view's address, such as `keys?prefix=a`."""
        await self.page.goto(f"{url}/console/#/{route}")
        if token:
            await self.sign_in(token)
        return self.page

    async def sign_in(self, token: str) -> None:
        dialog = self.page.get_by_role("dialog", name="Sign in")
        await dialog.get_by_label("Token").fill(token)
        await dialog.get_by_role("button", name="Sign in").click()

    async def set_hidden(self, hidden: bool) -> None:
        """Simulates a hidden or visible tab, because a headless browser never hides one."""
        script = """(hidden) => {
            Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
            document.dispatchEvent(new Event("visibilitychange"));
        }"""
        await self.page.evaluate(script, hidden)

    async def check_accessibility(self) -> None:
        """Fails if axe-core finds a serious problem in light or dark mode, or if the page is too wide for a phone.

        On a phone, a table must also fit without scrolling sideways.
        """
        if not await self.page.evaluate("'axe' in window"):
            await self.page.evaluate(f"() => {{ {_axe_source()} }}")
        for scheme in ("dark", "light"):
            await self.page.emulate_media(color_scheme=scheme)
            violations = await self.page.evaluate(_RUN_AXE)
            assert not violations, f"axe-core found problems in {scheme} mode:\n" + "\n".join(violations)
        size = self.page.viewport_size
        await self.page.set_viewport_size(PHONE)
        width = await self.page.evaluate("document.documentElement.scrollWidth")
        scrolling = await self.page.evaluate(_SCROLLING_TABLES)
        await self.page.set_viewport_size(size)
        assert not scrolling, f"these tables scroll sideways on a phone: {scrolling}"
        assert width <= PHONE["width"], f"the page is {width} pixels wide on a phone"


async def run_module(page: Page, module: str, function: str, argument: object = None) -> Any:
    """Calls a JavaScript function with one of the console's modules and `argument`, and returns its result."""
    script = f"async ([module, argument]) => ({function})(await import(new URL(module, location.href)), argument)"
    return await page.evaluate(script, [module, argument])


@functools.cache
def _axe_source() -> str:
    return (node_modules(CONSOLE_TOOLS) / "axe-core/axe.min.js").read_text()


@contextlib.asynccontextmanager
async def console_tab(browser: Browser, **context_options: Any) -> AsyncIterator[Console]:
    """Opens a tab in a new browser profile. At the end, fails if the browser reported an error."""
    context = await browser.new_context(**{"viewport": DESKTOP, **context_options})
    context.set_default_timeout(TIMEOUT_MS)
    try:
        console = Console(await context.new_page())
        yield console
        assert not console.errors(), "the browser reported errors:\n" + "\n".join(console.errors())
    finally:
        await context.close()
