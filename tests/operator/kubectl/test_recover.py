"""`kubectl raft recover` over a simulated cluster: each time that it looks, the operator has made a pass."""

import asyncio
import json
from unittest.mock import Mock

import pytest
from tests.operator.fake import recovery
from tests.operator.fake.cluster import NAME, Sim
from tests.operator.fake.velero import original, restore
from tests.operator.planner.support import condition_of as condition
from typer.testing import CliRunner

from oarlock_kubectl import recover
from oarlock_kubectl.app import app
from oarlock_kubectl.kubectl import FoundObjects
from oarlock_operator import names


class Kubectl:
    def __init__(self, sim: Sim):
        self.sim, self.operator = sim, sim.reconciler()

    def get(self, *_: str) -> FoundObjects:
        asyncio.run(self.sim.run(1, self.operator))
        return FoundObjects((json.loads(json.dumps(self.sim.objects[(names.KIND, NAME)])),))

    def change(self, verb: str, what: str, *changes: str) -> None:
        assert (verb, what.rpartition("/")[2]) == ("annotate", NAME)
        for key, _, value in (change.partition("=") for change in changes if change != "--overwrite"):
            self.sim.annotate(key.removesuffix("-"), value or None)


def test_recover_sets_the_annotation_waits_for_the_result_and_removes_it(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = Sim(3)
    kubectl = Kubectl(sim)
    monkeypatch.setattr(recover, "connect", lambda *_: kubectl)
    monkeypatch.setattr(recover, "PAUSE_SECONDS", 0.0)
    asyncio.run(sim.run(20, kubectl.operator))
    run = CliRunner().invoke

    assert run(app, ["recover", NAME, "--yes"]).exit_code != 0, "there is a quorum"
    assert not sim.recovery_requests

    for ordinal in (1, 2):
        sim.empty_disk(ordinal)
    asyncio.run(sim.run(3, kubectl.operator))
    assert run(app, ["recover", NAME]).exit_code != 0, "nobody can be asked"
    assert not sim.recovery_requests

    done = run(app, ["recover", NAME, "--yes", "-o", "json"])
    assert done.exit_code == 0, done.output
    result = json.loads(done.stdout.splitlines()[-1])  # after what the operator logs here
    assert (result["outcome"], len(result["lost_members"])) == ("Recovered", 2)
    assert names.RECOVER_ANNOTATION not in sim.objects[(names.KIND, NAME)]["metadata"]["annotations"]


def test_detach_waits_for_the_members_of_a_copy_and_rejects_other_clusters(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = restore(asyncio.run(original(monkeypatch)))
    kubectl = Kubectl(sim)
    monkeypatch.setattr(recover, "connect", lambda *_: kubectl)
    monkeypatch.setattr(recover, "PAUSE_SECONDS", 0.0)
    run = CliRunner().invoke

    assert run(app, ["detach", NAME]).exit_code != 0, "nobody can be asked"
    assert not sim.recovery_requests
    done = run(app, ["detach", NAME, "--yes", "-o", "json"])
    assert done.exit_code == 0, done.output
    result = json.loads(done.stdout.splitlines()[-1])
    assert (result["outcome"], result["lost_members"]) == ("Recovered", [])

    again = run(app, ["detach", NAME, "--yes"])
    assert again.exit_code != 0
    assert "not reported as a copy" in f"{again.output}{again.exception}"


def test_recovery_gets_the_options_and_the_known_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, recorded = Sim(3), Mock(wraps=recovery.recover)
    kubectl = Kubectl(sim)
    monkeypatch.setattr(recovery, "recover", recorded)
    monkeypatch.setattr(recover, "connect", lambda *_: kubectl)
    monkeypatch.setattr(recover, "PAUSE_SECONDS", 0.0)
    asyncio.run(sim.run(20, kubectl.operator))
    sim.objects[names.KIND, NAME]["status"]["knownRevision"] = 2 * 10**15
    for ordinal in (1, 2):
        sim.empty_disk(ordinal)
    sim.annotate(names.JUMP_ANNOTATIONS[1], "1e9")
    sim.annotate(names.RECOVER_ANNOTATION, sim.objects[names.KIND, NAME]["metadata"]["uid"])
    asyncio.run(sim.run(10, kubectl.operator))
    assert "must be an integer" in condition(sim, "Progressing").message
    run, command = CliRunner().invoke, ["recover", NAME, "--yes", "--bump-revision", "5"]
    assert "different revision options" in run(app, command).output
    assert run(app, ["recover", NAME, "--cancel"]).exit_code == 0
    done = run(app, command)
    assert done.exit_code == 0, done.output
    assert recorded.call_args.args[-1].jump == (5, 2 * 10**15)
    assert not sim.objects[names.KIND, NAME]["metadata"]["annotations"].keys() & set(names.JUMP_ANNOTATIONS)
