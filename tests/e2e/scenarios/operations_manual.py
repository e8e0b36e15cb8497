"""Executes the commands of docs/run/kubernetes-tasks.md from the top, and those that upgrade or rotate a token."""

import pathlib
import re
from collections.abc import Mapping
from functools import partial

import pytest
from tests.e2e.cluster import IMAGES, NEXT, until
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.shell import Shell
from tests.support import manual

from oarlock import __version__

SETTLED_SECONDS = 240.0
FROM_OTHER_PAGES = {  # The page and the title of a section, by the task after which it is executed.
    "Restart members": ("run/upgrade.md", "Upgrade on Kubernetes"),
    "Drain a Node": ("run/upgrade.md", "Roll back"),
    "Pause the operator": ("run/security.md", "Rotate the cluster token on Kubernetes"),
}
ELSEWHERE = {
    "Move a member to another zone",  # See evictions.py.
    "Change the storage class",  # See storage.py.
    "Roll out a change with Helm",  # See production.py.
    "Grant permissions for the plugin",  # See ../test_kubectl_raft.py.
}


def commands_by_title(page: str) -> dict[str, list[str]]:
    """Returns the shell blocks below each second-level or third-level heading of a page."""
    sections = manual.sections(manual.page(page).replace("\n### ", "\n## "))
    return {title: manual.code_blocks(text, "sh") for title, text in sections.items()}


def sections_in_order() -> dict[str, list[str]]:
    tasks, sections = commands_by_title("run/kubernetes-tasks.md"), {}
    assert {*FROM_OTHER_PAGES, *ELSEWHERE} <= set(tasks), "a section was renamed"
    for task, blocks in tasks.items():
        sections[task] = blocks
        if task in FROM_OTHER_PAGES:
            page, title = FROM_OTHER_PAGES[task]
            # This scenario's operator is not a Helm release. upgrades.py upgrades the operator.
            sections[title] = [block for block in commands_by_title(page)[title] if not block.startswith("helm ")]
    return sections


SECTIONS = sections_in_order()


def filled(commands: str, what: Mapping[str, str]) -> str:
    """With what a person puts for the words in capitals."""
    return re.sub("NODE-ID|NODE|VERSION|IMAGE", lambda name: what[name[0]], commands)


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
        what = {"VERSION": NEXT, "IMAGE": IMAGES["node"]}
        if "VERSION" in commands:
            request.getfixturevalue("newer")
        if "NODE" in commands:
            what["NODE-ID"] = three.member("three-2")["nodeID"]
            what["NODE"] = three.kube.get("pod", "three-1", "-n", three.namespace)["spec"]["nodeName"]
        shell.check("set -e\n" + filled(commands, what))
        if "condition=Reconciling=False" in commands:
            assert is_updated(three), "the commands returned before the rolling update had ended"
        if "VERSION" in commands or "IMAGE" in commands:
            assert three.get()["status"]["version"] == (NEXT if "VERSION" in commands else __version__)
        if "kubectl delete raft/" in commands:
            continue
        if "NODE-ID" in commands:
            until("another member", partial(replaced, three, what["NODE-ID"]), SETTLED_SECONDS)
        until("it is carried out on every pod", partial(is_updated, three), SETTLED_SECONDS)
        three.wait_members(three.get()["spec"]["replicas"], SETTLED_SECONDS)
        assert shell.check("kubectl exec three-1 -- oarlock get greeting").strip() == "hello"
