"""Opens the console of a cluster with TLS and authentication through `kubectl raft console`, in a real browser."""

import pathlib

from playwright.async_api import Browser, expect
from tests.console.browser import Console, console_tab, run_module
from tests.console.clusters import Served
from tests.support.kubectl_console import default_cluster

PUT = "(api) => api.request('PUT', 'v1/kv/greeting', {body: 'hello'}).then((response) => response.status)"
POST = "(url) => void fetch(url, {method: 'POST', mode: 'no-cors', body: '{}', credentials: 'include'})"


async def test_the_browser_is_signed_in_and_nobody_else_is(
    browser: Browser, console: Console, store: Served, tmp_path: pathlib.Path
) -> None:
    page = console.page
    async with default_cluster(tmp_path) as plugin, plugin.serving() as anonymous:
        await page.goto(await plugin.opened())
        await expect(page.get_by_role("region", name="Verdict")).to_contain_text("demo-0")
        assert not list(tmp_path.glob("oarlock-console-*")), "the start page is deleted once it has been used"  # noqa: ASYNC240
        assert await run_module(page, "lib/api.js", PUT) == 201
        await page.reload()
        await page.get_by_role("link", name="Keys", exact=True).click()
        await page.get_by_role("link", name="greeting", exact=True).click()
        await expect(page.get_by_label("Current value")).to_have_text("hello")
        assert await page.evaluate("document.cookie") == ""

        # Neither the address bar nor the history has an address that works elsewhere.
        devtools = await page.context.new_cdp_session(page)
        history = [entry["url"] for entry in (await devtools.send("Page.getNavigationHistory"))["entries"]]
        visited = [url for url in history if url.startswith("http:")]
        assert {(await anonymous.get(url)).status_code for url in visited} == {403}

        # A page on a different local port gets no cookie, and cannot use the session even if it knows the path.
        console.allow_statuses(403, 404)
        session, other = page.url.partition("/console/")[0], await page.context.new_page()
        response = await other.goto(f"{store.url}/version")
        assert "cookie" not in await response.request.all_headers()
        async with other.expect_response(f"{session}/v1/batch") as rejected:
            await other.evaluate(POST, f"{session}/v1/batch")
        assert (await rejected.value).status == 403
        await page.close()

        async with console_tab(browser) as second:
            await second.page.goto(f"{plugin.url}#/keys")
            await expect(second.page.get_by_role("link", name="greeting", exact=True)).to_be_visible()


async def test_a_user_who_may_not_read_the_secret_enters_a_token(console: Console, tmp_path: pathlib.Path) -> None:
    async with default_cluster(tmp_path) as plugin:
        plugin.forbid_secrets()
        async with plugin.serving():
            await console.page.goto(await plugin.opened())
            await console.sign_in(plugin.token)
            await expect(console.page.get_by_role("region", name="Verdict")).to_contain_text("demo-0")
            await console.page.close()
