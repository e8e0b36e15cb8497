"""Runs JuiceFS with the guide's settings."""

import random
from pathlib import Path

import pytest
from tests.etcd.applications import installation
from tests.etcd.applications.installation import GUIDE
from tests.etcd.applications.store import three_members
from tests.support import manual

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


async def test_files_survive_the_loss_of_the_leader(tmp_path: Path) -> None:
    files = {f"file-{number}": random.Random(number).randbytes(1000 * number) for number in range(50)}
    (tmp_path / "in").mkdir()
    for name, content in files.items():
        (tmp_path / "in" / name).write_bytes(content)
    (settings,), path = manual.code_blocks(GUIDE["JuiceFS"], "sh"), f"PATH={installation.juicefs().parent}:$PATH"
    async with three_members(tmp_path) as store:
        store.variables["HOME"] = str(tmp_path)
        store.variables["META"] = await store.shell(f'{path}\n{settings}\necho "$META"')
        await store.shell(f"{path}; juicefs sync in/ jfs://META/")
        async with store.killed_as_leader("a"):
            await store.shell(f'{path}; juicefs sync jfs://META/ out/; juicefs fsck "$META"')
    assert {file.name: file.read_bytes() for file in (tmp_path / "out").iterdir()} == files
