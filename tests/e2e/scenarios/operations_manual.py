"""docs/guides/manage-clusters.md: a person goes through it from the top, and types each command of it."""

from __future__ import annotations

import pathlib
import re
from collections.abc import Mapping
from functools import partial

import pytest
from tests.e2e.cluster import NEXT, until
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.shell import Shell
from tests.support import manual

PAGE = manual.page("guides/manage-clusters.md")
SETTLED_SECONDS = 240.0


SECTIONS = {title: manual.code_blocks(text, "sh") for title, text in manual.sections(PAGE).items()}
ELSEWHERE = {"Recover a lost quorum", "Recover from the loss of all disks"}  # See recovery.py and backups.py.


def filled(commands: str, what: Mapping[str, str]) -> str:
    """With what a person puts for the words in capitals."""
    return re.sub("NODE-ID|NODE|VERSION", lambda name: what[name[0]], commands)


def replaced(cluster: RaftCluster, node_id: str) -> bool:
    return cluster.member("three-2").get("nodeID", node_id) != node_id


def is_updated(cluster: RaftCluster) -> bool:
    """The operator has seen the last change, and every pod has the template that comes of it."""
    found = cluster.get()
    seen = found["status"]["observedGeneration"] == found["metadata"]["generation"]
    return seen and all(member.get("updated") for member in found["status"]["members"])


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("title", [title for title in SECTIONS if title not in ELSEWHERE])
def test_every_command_in_the_operations_manual_works(
    three: RaftCluster, title: str, tmp_path: pathlib.Path, request: pytest.FixtureRequest
) -> None:
    """After each block the cluster settles, and has the key that was written at the beginning."""
    shell, typed = Shell(three.kube, tmp_path), SECTIONS[title]
    assert typed, "a section without commands"
    three.wait_available(60)
    three.wait_members(3, 60)
    shell.check("kubectl exec three-0 -- oarlock put greeting hello")
    for commands in typed:
        what = {"VERSION": NEXT}
        if "VERSION" in commands:
            request.getfixturevalue("newer")
        if "NODE" in commands:
            what["NODE-ID"] = three.member("three-2")["nodeID"]
            what["NODE"] = three.kube.get("pod", "three-1", "-n", three.namespace)["spec"]["nodeName"]
        shell.check("set -e\n" + filled(commands, what))
        if "kubectl delete raft/" in commands:
            continue
        if "NODE-ID" in commands:
            until("another member", partial(replaced, three, what["NODE-ID"]), SETTLED_SECONDS)
        until("it is carried out on every pod", partial(is_updated, three), SETTLED_SECONDS)
        three.wait_members(three.get()["spec"]["replicas"], SETTLED_SECONDS)
        assert shell.check("kubectl exec three-1 -- oarlock get greeting").strip() == "hello"
