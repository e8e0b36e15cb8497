"""Provides the browser and the shared clusters. A test that stops a member starts its own cluster with `serve`."""

import shutil
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Browser
from tests.console.browser import Console, chromium, console_tab
from tests.console.clusters import Served, serve
from tools.console.check import HERE as CONSOLE_TOOLS
from tools.programs.npm import node_modules

pytest_plugins = ["tests.support.levels", "tests.support.hidden_failures"]


@pytest.fixture(scope="session", autouse=True)
def _npm_packages() -> None:
    """Installs the packages before the first test, unless they are already in the cache."""
    if not (shutil.which("node") and shutil.which("npm")):
        pytest.skip("the console's tests need Node.js and npm")
    node_modules(CONSOLE_TOOLS)


@pytest.fixture(scope="session")
async def browser() -> AsyncIterator[Browser]:
    async with chromium() as running:
        yield running


@pytest.fixture
async def console(browser: Browser) -> AsyncIterator[Console]:
    """A new tab. The test fails if the browser reports an error."""
    async with console_tab(browser) as tab:
        yield tab


@pytest.fixture(scope="session")
async def store(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Served]:
    """A key-value store with one member. All tests share it, so each test uses its own key prefix."""
    async with serve(tmp_path_factory.mktemp("store"), "a") as served:
        yield served


@pytest.fixture(scope="session")
async def secured_store(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Served]:
    """Like `store`, but with authentication."""
    async with serve(tmp_path_factory.mktemp("secured"), "a", authentication=True) as served:
        yield served
