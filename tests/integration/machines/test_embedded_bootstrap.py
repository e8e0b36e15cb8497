"""Embedded members neither replace their cluster with an empty one nor write alone. Rule 16 (cluster ID binding)."""

import itertools
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
from tests.integration.support.threaded_members import TOKEN
from tests.support import fork_server
from tests.support.process_cluster import OPEN_BOOTSTRAP, free_ports
from tests.support.waiting import wait_until

import oarlock
from oarlock.embedded import discovery
from oarlock.runtime import bootstrap_guard

pytestmark = pytest.mark.slow


class Counter(oarlock.Machine):
    count: oarlock.Value[int] = oarlock.Value(0)

    @oarlock.command
    def add(self) -> int:
        self.count.set(self.count.get() + 1)
        return self.count.get()


class Deployment:
    def __init__(self, root: Path) -> None:
        self.root, self.urls = root, [f"http://127.0.0.1:{port}/raft" for port in free_ports(3)]
        self.members: dict[int, Any] = {}
        self._starts = itertools.count()
        (root / "token").write_text(TOKEN)

    def deploy(self, number: int, **options: Any) -> Any:
        """Starts or restarts a member with a new data directory."""
        if number in self.members:
            self.members[number].stop()
        options = {"name": f"m{number}", "join": self.urls, "timeout": 20, "token": TOKEN, "bootstrap": True} | options
        member = oarlock.Member(Counter, data_dir=self.root / str(next(self._starts)), url=self.urls[number], **options)
        self.members[number] = member.in_thread().start()
        return self.members[number]

    def status(self, number: int) -> dict[str, Any]:
        headers = {"authorization": f"Bearer {TOKEN}"}
        return httpx.get(f"{self.urls[number]}/admin/status", headers=headers, trust_env=False).json()

    def rejection(self, number: int) -> str:
        with pytest.raises(oarlock.Error) as caught:
            self.members[number].do(Counter.add)
        return str(caught.value)

    def run(self, *arguments: str) -> None:
        done = fork_server.run(*arguments, "--token-file", str(self.root / "token"))
        assert done.returncode == 0, done.stderr


@pytest.fixture
def deployment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deployment]:
    monkeypatch.setattr(discovery, "PAUSE_SECONDS", 0.05)
    deployment = Deployment(tmp_path)
    yield deployment
    for member in deployment.members.values():
        member.stop()


def test_writes_wait_for_all_listed_members(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "MISSING_SECONDS", 0.05)
    monkeypatch.setattr(discovery, "log", log := Mock())
    deployment.deploy(0, timeout=0.3)
    deployment.deploy(1)
    deployment.deploy(2, join=[], bootstrap=False)  # This member responds, but does not join.
    wait_until(lambda: deployment.status(1)["state"] == "Participating")
    wait_until(lambda: "once 3 voters have joined" in deployment.rejection(0), lambda: deployment.rejection(0))
    wait_until(lambda: f"waits for {deployment.urls[2]};" in str(log.warning.call_args_list))
    deployment.deploy(2)
    assert deployment.members[1].do(Counter.add) == 1


@pytest.mark.parametrize("order", [pytest.param((0, 1), marks=pytest.mark.long), (1, 0)], ids=str)
def test_rolling_loss_of_all_data_needs_the_override(deployment: Deployment, order: tuple[int, int]) -> None:
    """The members also get new names, so that only their discovery can find the evidence."""
    del deployment.urls[2]
    first, _ = deployment.deploy(0), deployment.deploy(1)
    assert first.do(Counter.add) == 1
    for number in order:
        deployment.deploy(number, name=f"new{number}", timeout=20 if number else 0.3)
        wait_until(lambda: "has lost the data" in deployment.status(order[0])["reason"])
    wait_until(lambda: deployment.status(order[1])["known_cluster"])
    for number in order:  # After the second round, no member has seen the cluster itself.
        deployment.deploy(number, timeout=20 if number else 0.3)
        wait_until(lambda number=number: deployment.status(number)["known_cluster"])
    wait_until(lambda: "--force-empty" in deployment.rejection(0))
    assert "cluster yet" not in deployment.rejection(0)
    deployment.run(*OPEN_BOOTSTRAP, "--force-empty", "--peer", ",".join(deployment.urls))
    assert deployment.members[1].do(Counter.add) == 1


def test_member_without_a_list_waits_for_its_cluster_and_is_replaced(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, first_contact_seconds: float
) -> None:
    members = [deployment.deploy(number) for number in range(3)]
    assert [member.do(Counter.add) for member in members] == [1, 2, 3]
    monkeypatch.setattr(bootstrap_guard, "FIRST_CONTACT_SECONDS", first_contact_seconds)
    deployment.deploy(0, join=[], timeout=0.3)
    advice = wait_until(lambda: re.search("`oarlock (member replace .*?)`", deployment.rejection(0)))
    deployment.run(*shlex.split(advice[1]))
    wait_until(lambda: deployment.members[0].ready(20) is None, ignore=(oarlock.Error,))
    assert members[1].do(Counter.add) == 4


@pytest.mark.parametrize("has_list", [False, True])
def test_member_with_a_token_does_not_bootstrap_by_default(tmp_path: Path, has_list: bool) -> None:
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    member = oarlock.Member(Counter, name="a", data_dir=tmp_path, url=url, join=[url] * has_list, token=TOKEN)
    with member.in_thread() as counter:
        wait_until(lambda: member._runner._discovery._is_served)
        with pytest.raises(oarlock.Error, match="does not have `bootstrap=True`"):
            counter.ready(1)


def test_only_a_new_cluster_rejects_a_short_token(tmp_path: Path) -> None:
    def member(token: str, timeout: float) -> Any:
        options = {"token": token, "timeout": timeout, "bootstrap": True}
        return oarlock.Member(Counter, name="a", data_dir=tmp_path, url=url, **options).in_thread()

    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    with member("x" * 15, 0.1) as counter, pytest.raises(oarlock.Error, match="at least 16 characters") as raised:
        counter.ready(60)
    assert raised.value.code == "join_failed"
    for total, token in enumerate(("x" * 16, "x"), 1):
        with member(token, 60) as counter:
            assert counter.do(Counter.add) == total
