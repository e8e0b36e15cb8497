"""Deploys a different index function without a new version of the class, in virtual time."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

from oarlock import Index, Machine, Table, Value, command, query
from oarlock.runtime.custom import index_checks
from oarlock.typed import TypedMachine, metadata
from oarlock.typed.indexes import index_check
from oarlock.typed.versions.compatibility import FUNCTION

ROWS = 400


def users(function: Callable[[str], object], number: int = 1) -> Any:
    class Users(Machine):
        version = number
        users: Table[int, str]
        pings: Value[int] = Value(0)
        by_email = Index("users", function, unique=True)

        @command
        def fill(self) -> None:
            self.users.update({key: f"user{key}" for key in range(ROWS)} | {ROWS // 2: "user2-Bob"})

        @command
        def put(self, key: int, email: str) -> None:
            self.users[key] = email

        @command
        def ping(self) -> None:
            self.pings.set(self.pings.get() + 1)

        @query
        def count(self) -> int:
            return len(self.by_email)

    return Users


def through(helper: Callable[[str], object]) -> Callable[[str], object]:
    return lambda email: helper(email)


ORIGINAL = users(through(lambda email: email.strip()))


class Deployment:
    def __init__(self, cluster: ScriptedCluster, classes: dict[str, Any]) -> None:
        self.cluster, self._classes = cluster, classes

    def deploy(self, cls: Any, *members: Process) -> None:
        for member in members:
            self._classes[member.name] = cls
            member.kill()
            member.start()
        self.cluster.assemble()

    def put(self, key: int, email: str) -> Call:
        return self.cluster.call(self.cluster.leader, "POST", "/v1/commands/put", {"key": key, "email": email})

    def count(self, member: Process) -> Call:
        return self.cluster.call(member, "GET", "/v1/queries/count")

    def final_count(self, member: Process) -> Call:
        for _ in range(100):
            if (call := self.count(member)).status != 503:
                return call
            self.cluster.sleep(0.5)
        raise AssertionError(call.json)

    def recorded_digest(self) -> str:
        with self.cluster.leader.state.reader() as trees:
            return metadata.read_schema(trees)[FUNCTION + "by_email"]


@contextmanager
def deployed() -> Iterator[Deployment]:
    classes: dict[str, Any] = {}

    def machine(process: Process) -> TypedMachine:
        return TypedMachine(classes.get(process.name, ORIGINAL), work_clock=lambda: 0.0)

    with running_cluster(0, machine=machine) as cluster:
        assert cluster.call(cluster.leader, "POST", "/v1/commands/fill", {}).status == 200
        yield Deployment(cluster, classes)


@pytest.fixture(autouse=True)
def slow_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a check take 80 steps and eight seconds."""
    monkeypatch.setattr(index_check, "STEP_KEYS", 10)
    monkeypatch.setattr(index_checks, "PAUSE_SECONDS", 0.1)


def test_a_refactoring_is_checked_beside_writes_a_leader_change_and_a_restart() -> None:
    refactored = users(lambda email: email.lstrip().rstrip())
    with deployed() as deployment:
        cluster, (first, second) = deployment.cluster, deployment.cluster.followers
        old_leader, old_digest = cluster.leader, deployment.recorded_digest()
        deployment.deploy(refactored, first)
        statuses = Counter[int | None]()
        for key in range(40):
            assert deployment.put(key, f"changed{key}").status == 200
            statuses[deployment.count(first).status] += 1
            cluster.sleep(0.3)
        assert statuses.keys() == {503, 200}
        assert deployment.put(ROWS, "new").status == 200
        assert deployment.count(first).json["result"] == ROWS + 1

        deployment.deploy(refactored, second)
        cluster.transfer(second)
        assert deployment.put(1, "early").json["code"] == "not_ready"
        assert cluster.call(second, "POST", "/v1/commands/ping", {}).status == 200
        assert deployment.recorded_digest() == old_digest
        deployment.deploy(refactored, second)
        if cluster.leader is not second:
            cluster.transfer(second)
        cluster.until(lambda: deployment.recorded_digest() != old_digest)
        assert deployment.put(1, "user50").json["code"] == "unique_violation"
        assert deployment.put(ROWS + 1, "newer").status == 200
        for member in (old_leader, first, second):
            assert deployment.final_count(member).json["result"] == ROWS + 2
        deployment.deploy(refactored, old_leader)
        assert deployment.count(old_leader).status == 200, "the recorded digest needs no check"


def test_a_changed_function_is_never_used_or_recorded() -> None:
    lowercase = through(lambda email: email.lower())  # Only the helper differs, and only for one row.
    with deployed() as deployment:
        cluster, digest = deployment.cluster, deployment.recorded_digest()
        deployment.deploy(users(lowercase), *cluster.members)
        assert deployment.put(ROWS, "user2-Bob").status != 200
        failures = [deployment.final_count(member) for member in cluster.members]
        for call in (*failures, deployment.put(ROWS, "user2-Bob")):
            assert call.status == 500
            assert "needs a higher `version`" in call.json["detail"]
        assert deployment.recorded_digest() == digest
        deployment.deploy(users(lowercase, 2), *cluster.members)
        cluster.until(lambda: cluster.leader.state.class_version == 2)
        assert deployment.put(ROWS, "user2-Bob").json["code"] == "unique_violation"


@pytest.mark.parametrize("key", [7, ROWS])
@pytest.mark.parametrize("function", [lambda email: email, lambda email: None if " " in email else email])
def test_a_follower_notices_a_later_write_that_its_function_indexes_differently(function: Any, key: int) -> None:
    with deployed() as deployment:
        follower = deployment.cluster.followers[0]
        deployment.deploy(users(function), follower)
        assert deployment.final_count(follower).json["result"] == ROWS
        assert deployment.put(key, f"user{key} ").status == 200  # For an existing row, the leader's entry stays.
        assert deployment.count(follower).status == 500
        assert deployment.count(deployment.cluster.leader).status == 200
