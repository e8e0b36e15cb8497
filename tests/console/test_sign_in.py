"""Tests the way from the sign-in dialog to a saved key, over TLS."""

import asyncio
import os
import pathlib
import sys
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Browser, Locator, expect
from tests.console.browser import PHONE, Console, console_tab
from tests.console.clusters import Served
from tests.console.data_support import button
from tests.support.client_certificates import CertifyingMember, certifying_member

from oarlock_operator import names

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[CertifyingMember]:
    async with certifying_member(tmp_path_factory.mktemp("sign-in")) as running:
        await running.switch_authentication(True)
        yield running


async def tab_to(control: Locator) -> None:
    await expect(control).to_be_visible()
    for _ in range(30):
        if await control.evaluate("(control) => control === document.activeElement"):
            return
        await control.page.keyboard.press("Tab")
    raise AssertionError(f"the Tab key does not reach {control}")


async def test_the_commands_of_the_dialog_give_a_token(
    browser: Browser, member: CertifyingMember, tmp_path: pathlib.Path
) -> None:
    variables = {
        "PATH": f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}",
        "OARLOCK_CA_FILE": str(member.own.authority),
        "OARLOCK_TOKEN_FILE": str(member.cluster.token_file),
        "OARLOCK_CREDENTIALS": str(tmp_path / "administrator"),
        "OARLOCK_PEERS": member.process.peer_url,
        "OARLOCK_ENDPOINTS": member.url,
    }
    async with console_tab(browser, ignore_https_errors=True) as console:
        page = await console.open(member.url, "keys?prefix=app/")
        await page.get_by_text("Get a token on Kubernetes").click()
        await expect(page.get_by_text(f"kubectl get secret {names.client_admin('NAME')} ")).to_be_visible()
        commands = await page.locator("details", has_text="on hosts").locator("pre").all_inner_texts()
        assert len(commands) == 2
        for command in commands:
            shell = await asyncio.create_subprocess_exec(
                "sh", "-ec", command, cwd=tmp_path, env=variables, stdout=asyncio.subprocess.PIPE
            )
            output, _ = await shell.communicate()
            assert shell.returncode == 0, command
            await console.sign_in(output.decode().split()[-1])
            await expect(button(page, "New key")).to_be_visible()
            await button(page, "Sign out").click()


async def test_a_key_is_created_and_edited_with_the_keyboard_alone(browser: Browser, member: CertifyingMember) -> None:
    token = (await member.admin("tokens", name="typist", read=["typed/"], write=["typed/"]))["token"]
    async with console_tab(browser, ignore_https_errors=True) as console:
        page = await console.open(member.url, "keys?prefix=typed/")
        await expect(page.get_by_label("Token", exact=True)).to_be_focused()
        await page.keyboard.type(f"{token}\n")
        await expect(page.get_by_role("main")).to_be_focused()
        for name, typed, saved in (("New key", "a\tone", "one"), ("Edit", "two", "onetwo")):
            await tab_to(button(page, name))
            await page.keyboard.press("Enter")
            for index, text in enumerate(typed.split("\t")):
                if index:
                    await page.keyboard.press("Tab")
                await page.keyboard.type(text)
            await tab_to(button(page, "Save"))
            await page.keyboard.press("Enter")
            await expect(page.get_by_label("Current value")).to_have_text(saved)
        await expect(page.get_by_role("heading", name="typed/a")).to_be_visible()
        await expect(button(page, "Edit")).to_be_focused()


async def test_a_key_is_created_on_a_phone(browser: Browser, member: CertifyingMember) -> None:
    token = (await member.admin("tokens", name="phone", read=["phone/"], write=["phone/"]))["token"]
    async with console_tab(
        browser, ignore_https_errors=True, viewport=PHONE, is_mobile=True, has_touch=True
    ) as console:
        page = await console.open(member.url, "keys?key=phone/a")
        await page.get_by_text("Get a token on Kubernetes").tap()
        assert await page.get_by_role("dialog").evaluate("(dialog) => dialog.scrollWidth <= dialog.clientWidth")
        await console.check_accessibility()
        await page.get_by_label("Token", exact=True).fill(token)
        await button(page, "Sign in").tap()
        await button(page, "Create").tap()
        await page.get_by_label("Value", exact=True).fill("tapped")
        await console.check_accessibility()
        await button(page, "Save").tap()
        await expect(page.get_by_label("Current value")).to_have_text("tapped")


async def test_a_token_without_permissions_is_explained(console: Console, secured_store: Served) -> None:
    page = await console.open(secured_store.url, "keys", token=await secured_store.create_token("powerless"))
    for view in ("Keys", "Locks", "Usage"):
        await page.get_by_role("link", name=view, exact=True).click()
        await expect(page.get_by_role("heading", level=1)).to_contain_text(view)
        await expect(page.get_by_text("Your token is valid, but has no permissions.")).to_be_visible()
