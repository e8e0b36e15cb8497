"""The page /docs in a real browser that reaches nothing but the member."""

import asyncio
import pathlib
import shutil
import subprocess

import pytest
from tests.support.process_cluster import cluster

BROWSER = shutil.which("chromium")
QUIET = (
    *("--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-component-update"),
    *("--no-first-run", "--virtual-time-budget=10000", "--dump-dom"),
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)


@pytest.mark.long
@pytest.mark.skipif(BROWSER is None, reason="needs a browser (Debian: chromium)")
async def test_the_documentation_is_shown_without_the_internet(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "m1") as running:
        url = f"{running.members['m1'].client_url}/docs"
        command = [BROWSER, *QUIET, f"--user-data-dir={tmp_path}/profile", url]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=120)
        assert "Write a key" in done.stdout, done.stdout[-2000:] + done.stderr[-2000:]
