"""Runs the README's kubectl commands. The scenario `helm` covers the installation that precedes them."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.e2e.cluster import Kubernetes, until
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.shell import Shell
from tests.support import manual

ROOT = manual.DOCS.parent


@pytest.mark.timeout(600, func_only=True)
def test_commands_of_the_readme_scale_and_snapshot_the_sample(installed: Kubernetes, tmp_path: Path) -> None:
    section = manual.sections((ROOT / "README.md").read_text())["Run it on Kubernetes"]
    (commands,), (shown,) = (manual.code_blocks(section, language) for language in ("sh", "text"))
    *changes, get = (line for line in commands.splitlines() if line.startswith("kubectl"))
    shell, cluster = Shell(installed, tmp_path), RaftCluster(installed, "three")
    for command in changes:
        shell.check(command)
    cluster.wait_members(5, 240)
    until("the snapshot is taken", lambda: cluster.get()["status"].get("snapshotNow"), 120)
    print(output := shell.check(get))
    cluster.remove()
    assert output.splitlines()[0].split() == shown.splitlines()[0].split()
