"""Tests the Content-Security-Policy, the protection against other sites, TLS and proxies in a real browser."""

import pathlib

import pytest
from playwright.async_api import Browser, Page, expect
from tests.console.browser import Console, console_tab, run_module
from tests.console.clusters import Served
from tests.integration.support.proxies import PROXIES, proxy
from tests.support.client_certificates import certifying_member

EMPTY = "unknown"  # This address shows the frame without a view.


async def put(page: Page, key: str) -> int | str:
    """Writes a key from the console's page. Returns the status, or the error code."""
    script = "(api, key) => api.request('PUT', `v1/kv/${key}`, {body: 'x'}).then((r) => r.status, (e) => e.code)"
    return await run_module(page, "lib/api.js", script, key)


async def post_from_other_page(page: Page, page_url: str, url: str, body: str) -> int:
    """Sends the kind of POST that needs no CORS preflight from a page without a policy. Returns the status."""
    await page.goto(f"{page_url}/version")
    async with page.expect_response(url) as response:
        await page.evaluate(
            "([url, body]) => void fetch(url, {method: 'POST', mode: 'no-cors', body, credentials: 'include'})",
            [url, body],
        )
    return (await response.value).status


async def test_the_policy_blocks_markup_and_other_hosts(browser: Browser, store: Served) -> None:
    context = await browser.new_context()
    page = await Console(await context.new_page()).open(store.url, EMPTY)
    script = """(url) => new Promise((resolve) => {
        const found = [];
        document.onsecuritypolicyviolation = (event) => found.push(event.effectiveDirective) === 2 && resolve(found);
        try { document.body.innerHTML = "<b>markup</b>"; } catch {}
        fetch(url).catch(() => {});
    })"""
    violations = await page.evaluate(script, store.url.replace("127.0.0.1", "localhost"))
    assert sorted(violations) == ["connect-src", "require-trusted-types-for"]
    await context.close()


async def test_a_page_of_another_site_cannot_write(console: Console, store: Served) -> None:
    console.allow_statuses(403, 404)  # The other page has no icon.
    other_site = store.url.replace("127.0.0.1", "other.test")
    for path, body in (
        ("/v1/batch", '{"operations": [{"put": "k", "value": "x"}]}'),
        ("/v3/kv/put", '{"key": "aw=="}'),
    ):
        assert await post_from_other_page(console.page, other_site, store.url + path, body) == 403
    assert (await store.http.get("/v1/kv/k")).status_code == 404


async def test_a_site_that_points_its_name_at_the_member_cannot_read_or_write(console: Console, store: Served) -> None:
    console.allow_statuses(403)
    (await store.http.put("/v1/kv/private", content="value")).raise_for_status()
    await console.page.goto(store.url.replace("127.0.0.1", "other.test") + "/version")
    script = """async () => {
        const disguises = [{}, {headers: {"Accept-Language": "", "User-Agent": "curl"}, referrerPolicy: "no-referrer"}];
        const requests = [["/v1/kv/private"], ["/v1/kv?prefix="], ["/v1/snapshot"], ["/v1/kv/rebound", "PUT"]];
        const send = (disguise) => requests.map(([path, method]) => fetch(path, {method, ...disguise}));
        return Promise.all(disguises.flatMap(send).map(async (response) => (await (await response).json()).code));
    }"""
    assert await console.page.evaluate(script) == ["foreign_origin"] * 8
    assert await put(await console.open(store.url.replace("127.0.0.1", "localhost"), EMPTY), "rebound") == 201


@pytest.mark.parametrize("kind", PROXIES)
async def test_the_console_works_behind_a_proxy_with_a_name_and_a_prefix(
    console: Console, store: Served, tmp_path: pathlib.Path, kind: str
) -> None:
    with proxy(kind, tmp_path, store.url, idle_seconds=120) as url:
        page, url = console.page, url.replace("127.0.0.1", "proxy.test")
        await page.goto(f"{url}/#/{EMPTY}")
        await expect(page.get_by_role("heading", name="Page not found")).to_be_visible()
        assert page.url == f"{url}/console/#/{EMPTY}"
        assert await put(page, f"through-{kind}") == 201
        await page.close()


async def test_tls_with_a_token_or_a_client_certificate(browser: Browser, tmp_path: pathlib.Path) -> None:
    async with certifying_member(tmp_path) as member:
        await member.switch_authentication(True)
        token = (await member.admin("tokens", name="app", write=["app/"]))["token"]
        await member.admin("tokens", name="web", certificate=True, write=["web/"])
        async with console_tab(browser, ignore_https_errors=True) as console:
            console.allow_statuses(403)
            page = await console.open(member.url, EMPTY, token=token)
            assert [await put(page, "app/k"), await put(page, "web/k")] == [201, "forbidden"]

        files = member.certificate("web")
        certificate = {"origin": member.url, "certPath": files.certificate, "keyPath": files.key}
        async with console_tab(browser, ignore_https_errors=True, client_certificates=[certificate]) as console:
            console.allow_statuses(403, 404)
            page = await console.open(member.url, EMPTY)
            assert [await put(page, "app/k"), await put(page, "web/k")] == ["forbidden", 201]
            other_site = member.url.replace("127.0.0.1", "localhost")
            body = '{"operations": [{"put": "web/other", "value": "x"}]}'
            assert await post_from_other_page(page, other_site, f"{member.url}/v1/batch", body) == 403
