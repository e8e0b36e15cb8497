"""Runs the README's kubectl commands. The scenario `helm` covers the installation that precedes them."""

from pathlib import Path

import pytest
from tests.e2e.cluster import Kubernetes, until
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.shell import Shell
from tests.support import manual

ROOT = manual.DOCS.parent


def follow(shell: Shell, cluster: RaftCluster) -> None:
    """Runs the commands in their order, except that it waits for the members before it lists the cluster."""
    section = manual.sections((ROOT / "README.md").read_text())["Run it on Kubernetes"]
    lines = "\n".join(manual.code_blocks(section, "sh")).replace("\\\n", "").splitlines()
    commands = [line for line in lines if line.startswith("kubectl")]
    (get,), (shown,) = (
        [one for one in commands if one.startswith("kubectl get raft")],
        manual.code_blocks(section, "text"),
    )
    for command in commands:
        if command == get:
            cluster.wait_available(240)
            cluster.wait_members(cluster.get()["spec"]["replicas"], 240)
            assert shell.check(get).splitlines()[0].split() == shown.splitlines()[0].split()
        else:
            shell.check(command)
    cluster.wait_members(5, 240)
    until("the snapshot is taken", lambda: cluster.get()["status"].get("snapshotNow"), 120)


@pytest.mark.timeout(600, func_only=True)
def test_commands_of_the_readme_scale_and_snapshot_the_sample(installed: Kubernetes, tmp_path: Path) -> None:
    cluster = RaftCluster(installed, "three")
    follow(Shell(installed, tmp_path), cluster)
    cluster.remove()
