"""The archiver's Deployment follows its cluster, and the status follows the archiver."""

import os
import subprocess
import sys
from typing import Any

import pytest
from tests.operator.controller.support import AuthSim, condition_text, pods, status
from tests.support.network_policies import open_ports

from oarlock.base.times import format_time
from oarlock.cluster.timelines import timeline_name
from oarlock.wire.archive_models import ArchiverStatus
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.archiver.launch import HOME_VARIABLE, ROOT_CA_VARIABLE
from oarlock_operator.backups.job_protocol import NAMESPACE_VARIABLE, ROOT_CA, identify_kubernetes
from oarlock_operator.backups.recorded_spec import rebuild_spec
from oarlock_operator.state.tls_stage import TlsStage, stage_of_template

ARCHIVE = {"destination": {"s3": {"bucket": "backups", "prefix": "db", "credentialsSecretName": "s3"}}}
KEY = ("Deployment", "demo-archiver")


class ArchiveSim(AuthSim):
    async def start(self) -> ArchiveSim:
        self.edit(archive=ARCHIVE)
        self.operator = await self.run(20)
        return self

    async def respond(self, passes: int = 5, **fields: Any) -> None:
        times = {"earliest_time": format_time(0), "latest_time": format_time(int(self.now * 1000))}
        self.archiver_status = ArchiverStatus(**{"timeline": timeline_name(status(self).cluster_id), **times, **fields})
        await self.run(passes, self.operator)

    async def store(self, kind: str, name: str, data: Manifest) -> None:
        self.put({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "data": data})
        await self.run(3, self.operator)

    @property
    def template(self) -> Any:
        return self.objects[KEY]["spec"]["template"]

    def option(self, name: str) -> list[str]:
        arguments = self.template["spec"]["containers"][0]["args"]
        return [argument.partition("=")[2] for argument in arguments if argument.startswith(f"--{name}=")]


async def test_archive_is_added_and_removed_without_restarting_a_member() -> None:
    sim = ArchiveSim(1)
    operator = await sim.run(20)
    members = pods(sim)
    assert not [request for request in sim.asked if request[1] == "Deployment"]
    sim.edit(archive=ARCHIVE | {"job": {"env": [{"name": "HTTPS_PROXY", "value": "hunter2"}]}})
    await sim.run(5, operator)
    labels = sim.template["metadata"]["labels"]
    assert names.CLUSTER_LABEL not in labels
    assert 2380 in open_ports(sim.objects["NetworkPolicy", "demo-members"], ("default", labels))
    assert "hunter2" not in sim.option("note")[0]
    sim.edit(archive=None)
    await sim.run(5, operator)
    assert (KEY in sim.objects, status(sim).archive, pods(sim)) == (False, None, members)


async def test_advancing_times_cause_one_status_write_a_minute() -> None:
    sim = await ArchiveSim(1).start()
    await sim.respond()
    before = status(sim).archive
    sim.writes.clear()
    for _ in range(26):
        sim.now += 4
        await sim.respond(1)
    assert sim.writes == ["apply RaftCluster/demo/status"] * 2
    assert status(sim).archive != before


async def test_condition_reports_lasting_problems_and_keeps_the_last_times() -> None:
    sim = await ArchiveSim(1).start()
    cases: list[tuple[Manifest, str]] = [
        ({"latest_time": None}, "False Starting"),
        ({"timeline": "of-the-replaced-cluster"}, "False Starting"),
        ({"problem": "ClusterUnavailable", "lag_seconds": 7}, "True UpToDate"),
        ({"problem": "StorageFailed", "lag_seconds": 40}, "False StorageFailed"),
        ({"problem": "PruneFailed"}, "False PruneFailed"),
        ({"lag_seconds": 40}, "False Lagging"),
    ]
    for fields, expected in cases:
        await sim.respond(**fields)
        assert condition_text(sim, "Archiving").startswith(expected)
    before, sim.archiver_status = status(sim).archive, None
    await sim.run(5, sim.operator)
    assert condition_text(sim, "Archiving").startswith("Unknown Unreachable")
    waiting = {"reason": "CreateContainerConfigError", "message": 'secret "s3" not found'}
    sim.archiver_pod = {"containerStatuses": [{"state": {"waiting": waiting}}]}
    await sim.run(1, sim.operator)
    assert waiting["message"] in condition_text(sim, "Archiving")
    assert status(sim).archive == before
    sim.edit(archive={"destination": {"s3": {"bucket": "other"}}})
    await sim.run(1, sim.operator)
    assert "latestTime" not in sim.objects[names.KIND, "demo"]["status"]["archive"]


async def test_archiver_follows_scaling_credentials_and_hibernation() -> None:
    sim = await ArchiveSim(1).start()
    sim.scale(3)
    await sim.run(20, sim.operator)
    assert len(sim.option("peer")) == 3
    templates = {str(sim.template)}
    sim.annotate(names.ROTATE_ANNOTATION, "1")
    await sim.run(20, sim.operator)
    templates.add(str(sim.template))
    await sim.store("Secret", "s3", {"AWS_ACCESS_KEY_ID": "bmV3"})
    assert len({*templates, str(sim.template)}) == 3
    for hibernated in (True, False):
        sim.edit(hibernated=hibernated)
        await sim.run(8, sim.operator)
        assert sim.objects[KEY]["spec"]["replicas"] == int(not hibernated)


async def test_every_member_accepts_the_scheme_during_tls_migrations() -> None:
    sim = await ArchiveSim(3).start()
    for mode, last_stage in (("Required", TlsStage.REQUIRED), ("Off", TlsStage.PLAIN)):
        sim.edit(tls={"mode": mode})
        for _ in range(120):
            await sim.run(1, sim.operator)
            stages = {stage_of_template(pod) for pod in sim.seen_all("Pod")}
            assert {stage.scheme for stage in stages - {TlsStage.BOTH}} <= {sim.option("peer")[0].partition(":")[0]}
            if stages == {last_stage}:
                break
        assert stages == {last_stage}


async def test_archiver_does_not_run_before_a_restore_has_finished() -> None:
    sim = ArchiveSim(1)
    sim.edit(bootstrap={"restore": {**ARCHIVE["destination"], "target": {"latest": True}}})
    await sim.start()
    assert sim.objects[KEY]["spec"]["replicas"] == 0
    assert condition_text(sim, "Archiving").startswith("False WaitingForCluster")


@pytest.mark.parametrize(("verb", "reason"), [("get", "NotObserved"), ("apply", "Starting"), ("", "NameTaken")])
async def test_cluster_is_managed_although_its_archiver_cannot_be_created(verb: str, reason: str) -> None:
    sim = ArchiveSim(1)
    sim.refuses[(verb, *KEY)] = 403
    if not verb:
        sim.put({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": KEY[1]}})
    await sim.start()
    assert condition_text(sim, "Available").startswith("True")
    assert reason in condition_text(sim, "Archiving")
    assert "spec" not in sim.objects.get(KEY, {})


async def test_owner_survives_a_rotation_of_the_kubernetes_ca_but_not_a_copy() -> None:
    sim = await ArchiveSim(1).start()
    owner = sim.option("owner")
    await sim.store("ConfigMap", ROOT_CA, {"ca.crt": "another CA"})
    assert sim.option("owner") == owner
    del sim.objects[KEY]["metadata"]["ownerReferences"]  # Velero restores an object without its owner.
    await sim.run(3, sim.operator)
    assert sim.option("owner") == [f"default/demo@{identify_kubernetes('another CA')}"] != owner


@pytest.mark.long
@pytest.mark.parametrize(("namespace", "ca", "runs"), [("prod", "a", True), ("copy", "a", False), ("prod", "b", False)])
def test_copied_pod_does_not_start_the_archiver(namespace: str, ca: str, runs: bool) -> None:
    variables = {HOME_VARIABLE: f"prod@{identify_kubernetes('a')}", NAMESPACE_VARIABLE: namespace, ROOT_CA_VARIABLE: ca}
    command = [sys.executable, "-m", "oarlock_operator.archiver.launch", "--version"]
    result = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert ("oarlock" in result.stdout, "was copied" in result.stderr) == (runs, not runs)


async def test_only_an_empty_list_of_keys_ends_the_encryption() -> None:
    sim, key = await ArchiveSim(1).start(), "age1" + "q" * 58

    async def options(archive: Manifest) -> list[str]:
        sim.edit(archive=archive)
        await sim.run(5, sim.operator)
        return [one for one in sim.template["spec"]["containers"][0]["args"] if one.startswith("--en")]

    assert await options(ARCHIVE) == []
    assert await options(ARCHIVE | {"encryptTo": [key]}) == [f"--encrypt-to={key}"]
    assert await options(ARCHIVE) == [f"--encrypt-to={key}"]
    assert await options({"destination": {"persistentVolumeClaim": {"claimName": "new"}}}) == [f"--encrypt-to={key}"]
    assert await options(ARCHIVE | {"encryptTo": []}) == ["--end-encryption"]
    assert await options(ARCHIVE) == []


def test_spec_from_a_backup_never_ends_the_encryption() -> None:
    """Release 0.7.0 recorded an empty list for every unencrypted archive."""
    assert rebuild_spec({"archive": ARCHIVE | {"encryptTo": []}}) == ({"archive": ARCHIVE}, [])
