"""Tests the page frame and the shared modules: navigation, signing in, streams, dialogs and formatting."""

import pathlib
from typing import Any

from playwright.async_api import Page, expect
from tests.console.browser import Console, run_module
from tests.console.clusters import Served, serve

EMPTY = "unknown"  # This address shows the frame without a view.
SHOW_WATCH = """(api, prefix) => {
    const log = document.querySelector("header").appendChild(document.createElement("output"));
    let from;
    void api.stream("v1/watch", {
        signal: new AbortController().signal,
        query: () => ({prefix, from}),
        onOpen: () => { log.dataset.opened = Number(log.dataset.opened ?? 0) + 1; },
        onMessage: (message) => {
            from = message.revision + 1;
            log.dataset.started = "true";
            for (const event of message.events ?? []) log.append(event.value.slice(0, 1));
        },
        onError: (error) => { log.dataset.error = error.code; },
    });
}"""


async def show_watch(page: Page, prefix: str) -> Any:
    """Starts a watch, and returns an element that shows the first letter of each new value."""
    await run_module(page, "lib/api.js", SHOW_WATCH, prefix)
    log = page.locator("header output")
    await expect(log).to_have_attribute("data-started", "true")
    return log


async def test_the_navigation_lists_only_the_views_that_apply(console: Console, store: Served) -> None:
    page = await console.open(store.url, "machine")
    await expect(page.get_by_role("heading", name="Page not found")).to_be_visible()
    titles = ["Overview", "Keys", "Locks", "Usage", "Load"]
    await expect(page.get_by_role("navigation").get_by_role("link")).to_have_text(titles)
    await expect(page.locator("link[href^='views/']")).to_have_count(len(titles))  # The views are loaded in advance.
    await console.check_accessibility()


async def test_the_token_stays_in_memory_until_the_user_signs_out(console: Console, secured_store: Served) -> None:
    token, urls = secured_store.admin_token, []
    console.page.on("request", lambda request: urls.append(request.url))
    page = await console.open(secured_store.url, EMPTY)
    await expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()
    await page.keyboard.press("Escape")
    await console.check_accessibility()
    await page.keyboard.type(token)
    await page.keyboard.press("Enter")
    assert (await run_module(page, "lib/api.js", "(api) => api.getJson('v1/status')"))["role"] == "leader"

    assert all(url.startswith(secured_store.url) and token not in url for url in [*urls, page.url])
    assert await page.context.storage_state(indexed_db=True) == {"cookies": [], "origins": []}
    assert await page.evaluate("sessionStorage.length") == 0
    assert token not in await page.content()
    await page.get_by_role("button", name="Sign out").click()
    await expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()


async def test_a_revoked_or_wrong_token_asks_for_a_new_one(console: Console, secured_store: Served) -> None:
    console.allow_statuses(401)
    token = await secured_store.create_token("frame-reader", read=["frame/"])
    page = await console.open(secured_store.url, EMPTY, token=token)
    log = await show_watch(page, "frame/")
    (await secured_store.http.delete("/v1/tokens/frame-reader")).raise_for_status()
    await expect(page.get_by_role("alert")).to_contain_text("The token was rejected")
    (await secured_store.http.put("/v1/kv/frame/k", content="a")).raise_for_status()
    async with page.expect_response(lambda response: response.status == 401):
        await console.sign_in("wrong")
    await console.sign_in(secured_store.admin_token)
    await expect(log).to_have_text("a")


async def test_a_hidden_tab_closes_its_stream_and_resumes_it(console: Console, store: Served) -> None:
    page = await console.open(store.url, EMPTY)
    log = await show_watch(page, "hidden/")
    async with page.expect_event("requestfailed"):
        await console.set_hidden(True)
    (await store.http.put("/v1/kv/hidden/k", content="a" * 500_000)).raise_for_status()  # This takes several chunks.
    await page.wait_for_timeout(1500)  # A stream that reconnected by mistake would do so after one second.
    assert (await log.text_content(), await log.get_attribute("data-opened")) == ("", "1")
    await console.set_hidden(False)
    await expect(log).to_have_text("a")
    assert await log.get_attribute("data-error") is None


async def test_the_page_reports_a_stopped_member_and_recovers(console: Console, tmp_path: pathlib.Path) -> None:
    console.allow_disconnects()
    console.allow_statuses(503)
    async with serve(tmp_path, "a") as served:
        page = await console.open(served.url, EMPTY)
        log, banner = await show_watch(page, ""), page.get_by_text("No response from")
        await run_module(page, "views/keys/index.js", "() => {}")  # This waits for the module to finish loading.
        served.cluster.members["a"].kill()
        await expect(banner).to_be_visible()
        await console.check_accessibility()
        write = "(api) => api.request('PUT', 'v1/kv/k').catch((error) => [error.code, error.outcome])"
        assert await run_module(page, "lib/api.js", write) == ["unreachable", "unknown"]
        await page.get_by_role("link", name="Keys").click()
        await expect(page.get_by_role("heading", name="Keys")).to_be_visible()
        served.cluster.members["a"].start()
        await served.cluster.ready("a", seconds=120)
        (await served.http.put("/v1/kv/k", content="b")).raise_for_status()
        await expect(log).to_have_text("b")
        await expect(page.get_by_role("link", name="k", exact=True)).to_be_visible()
        await expect(banner).to_be_hidden()


async def test_only_the_action_button_confirms_a_dialog(console: Console, store: Served) -> None:
    page = await console.open(store.url, EMPTY)
    ask = """(widgets) => {
        const options = {title: "Delete?", message: "<b>k</b>", action: "Delete", signal: new AbortController().signal};
        window.decision = widgets.confirmDialog(options);
    }"""
    for key in ("Escape", "Enter"):  # The focus starts on Cancel.
        await run_module(page, "lib/widgets.js", ask)
        await page.keyboard.press(key)
        assert await page.evaluate("window.decision") is False
    await run_module(page, "lib/widgets.js", ask)
    await expect(page.get_by_role("dialog")).to_contain_text("<b>k</b>")
    await console.check_accessibility()
    await page.get_by_role("button", name="Delete").click()
    assert await page.evaluate("window.decision") is True


async def test_sizes_durations_and_counts_are_formatted(console: Console, store: Served) -> None:
    page = await console.open(store.url, EMPTY)
    script = """(format) => [
        ...[0, 1023, 1536, 2 ** 50].map(format.formatBytes),
        ...[0, 0.0025, 12.9, 300, 7200, 86400 * 40].map(format.formatDuration),
        ...[1, 1200].map((count) => format.formatCount(count, "key")),
    ].join("; ")"""
    expected = "0 B; 1,023 B; 1.5 KiB; 1,024 TiB; 0 s; 2.5 ms; 12 s; 5 min; 2 h; 40 days; 1 key; 1,200 keys"
    assert await run_module(page, "lib/format.js", script) == expected
