"""Setting a spec field and then removing it restores the earlier behavior, or a condition reports the lasting effect.

Each test runs the real reconcilers, and observes the behavior before, with and after the field. A case also fails if
its field has no observed effect. The cases are in `spec_cases.py`.
"""

import base64
import json
from collections.abc import Awaitable, Callable
from copy import deepcopy
from datetime import timedelta
from typing import Any

import pytest
from tests.operator import spec_cases as cases
from tests.operator.backups.support import BOOTSTRAPPED, CLUSTER, kubernetes, settled
from tests.operator.controller.support import HOSTS, AuthSim, authority, give, status
from tests.operator.fake.backups import BackupSim
from tests.operator.fake.cluster import OPT_OUTS
from tests.operator.fuzzer import quiet_logs

from oarlock.tls import certificate_infos
from oarlock_operator import crd, names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import ORDER_VARIABLE


@pytest.fixture(autouse=True)
def _quiet() -> None:
    quiet_logs()


@pytest.mark.parametrize("plural", crd.DEFINITIONS)
def test_every_mutable_field_has_a_case(plural: str) -> None:
    schema = crd.DEFINITIONS[plural]()["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
    rules = str(schema.get("x-kubernetes-validations"))
    mutable = {path for path in cases.list_leaves(schema) if f"== oldSelf.{path.partition('.')[0]})" not in rules}
    covered = {
        names.PLURAL: cases.CLUSTER | cases.JOB | cases.FINAL_BACKUP | cases.RESTORE,
        names.USER_PLURAL: cases.USER,
        names.BACKUP_PLURAL: cases.JOB,
        names.SCHEDULE_PLURAL: cases.SCHEDULE,
    }
    assert mutable == set(covered[plural]), "add a case for each new field to tests/operator/spec_cases.py"


async def check_round_trip(
    path: str, case: cases.Case, base: Manifest, observe: Callable[[Manifest], Awaitable[Any]]
) -> None:
    """`observe` applies a spec and returns the resulting behavior."""
    without, with_field = case.specs(path, base)
    before, during, after = [deepcopy(await observe(deepcopy(spec))) for spec in (without, with_field, without)]
    assert during != before, "the field has no observed effect"
    if case.reported:
        assert [seen["Degraded"] == ("True", case.reported) for seen in (before, during, after)] == [False, False, True]
    else:
        assert after == before


def replace_spec(resource: Manifest, spec: Manifest) -> None:
    resource["spec"] = spec
    resource["metadata"]["generation"] += 1


# ---- members and users


class RunningCluster(AuthSim):
    def __init__(self) -> None:
        super().__init__(1)
        self.operator = self.reconciler()

    async def converge(self) -> int:
        """Reconciles until nothing is left to do. Returns for how many steps of 200 s the operator had to wait."""
        waits = 0
        for _ in range(200):
            effects = len(self.writes) + len(self.calls)
            await self.run(1, self.operator)
            if effects != len(self.writes) + len(self.calls):
                continue
            if self.progressing().status == "False":
                return waits
            self.now, waits = self.now + 200, waits + 1
        raise AssertionError(f"the cluster does not converge: {self.progressing()}")

    async def apply(self, key: tuple[str, str], spec: Manifest) -> None:
        replace_spec(self.objects[key], spec)
        self.touch(self.objects[key])
        await self.converge()
        if (tls := status(self).tls) is not None and tls.next_authority:  # The status reports the pending CA.
            self.now += 25 * 3600
            await self.converge()

    def describe(self) -> Manifest:
        seen: Manifest = {condition.type: (condition.status, condition.reason) for condition in status(self).conditions}
        for kind in ("Service", "NetworkPolicy", "PodDisruptionBudget", "Pod", "Deployment"):
            for child in self.seen_all(kind):
                meta = child["metadata"]
                seen[f"{kind}/{meta['name']}"] = child["spec"], meta["labels"], meta["annotations"]
        claim = self.objects["PersistentVolumeClaim", "data-demo-0"]
        seen["volume"] = claim["spec"], claim["metadata"].get("ownerReferences", [])
        seen["voters"] = [member.pod for member in status(self).members]
        tokens = {name: token.model_dump(exclude={"sha256"}) for name, token in self.auth_state.tokens.items()}
        seen["access"] = self.auth_state.on, tokens
        if any(names.TLS_ANNOTATION in pod["metadata"]["annotations"] for pod in self.seen_all("Pod")):
            seen["hosts"] = certificate_infos(self.secret("demo-certificate")["tls.crt"].encode())[0].names
        return seen

    def add_certificates(self) -> None:
        give(self, authority(self), HOSTS)
        pem = authority(self).certificate
        for kind, text in (("Secret", base64.b64encode(pem).decode()), ("ConfigMap", pem.decode())):
            data = dict.fromkeys(("ca.crt", "other.crt"), text)
            self.put({"apiVersion": "v1", "kind": kind, "metadata": {"name": "clients"}, "data": data})

    async def time_rolling_updates(self) -> int:
        self.now += 4000
        self.edit(image="a:2")
        waits = await self.converge()
        self.edit(image=None)
        return waits + await self.converge()

    async def count_volumes_after_scaling(self) -> int:
        for replicas in (2, 1):
            self.scale(replicas)
            await self.converge()
        return len(self.seen_all("PersistentVolumeClaim"))

    async def count_snapshots_after_writes(self) -> int:
        ((_, disk),), (group,) = self.running(), self.groups.values()
        disk.log += 200
        group.acked = disk.log
        self.now += 60
        self.calls.clear()
        await self.converge()
        return self.calls.count("snapshot demo-0")


# These fields have an effect only when something else happens.
PROBES = {
    "minReadySeconds": RunningCluster.time_rolling_updates,
    "dnsCacheSeconds": RunningCluster.time_rolling_updates,
    "storage.retention.whenScaled": RunningCluster.count_volumes_after_scaling,
    "snapshots.entries": RunningCluster.count_snapshots_after_writes,
    "snapshots.intervalSeconds": RunningCluster.count_snapshots_after_writes,
}


@pytest.mark.parametrize("path", cases.CLUSTER)
async def test_cluster_field(path: str) -> None:
    sim = RunningCluster()
    sim.add_certificates()
    sim.add_user("web", "shop", read=[""])

    async def observe(spec: Manifest) -> Manifest:
        await sim.apply(CLUSTER, spec)
        return {"probe": await PROBES[path](sim) if path in PROBES else None} | sim.describe()

    base = OPT_OUTS | ({} if path == "replicas" else {"replicas": 1})
    await check_round_trip(path, cases.CLUSTER[path], base, observe)


@pytest.mark.parametrize("path", cases.USER)
async def test_user_field(path: str) -> None:
    sim = RunningCluster()
    sim.edit(tls={"userCertificates": True})
    sim.add_user("web")

    async def observe(spec: Manifest) -> Manifest:
        await sim.apply((names.USER_KIND, "web"), spec)
        return sim.describe() | {"keys": set(sim.secret("web")), "valid": sim.lets_in("web") is not None}

    await check_round_trip(path, cases.USER[path], {"cluster": {"name": "demo"}}, observe)


# ---- backups


async def reconcile_backups(sim: BackupSim) -> None:
    """Reconciles until nothing changes. Only the Jobs that look for a stored backup run."""
    reconciler = sim.reconciler()
    for _ in range(20):
        before = json.dumps(list(sim.objects.values()))
        await reconciler.reconcile(woken=True)
        for job in sim.of("Job"):
            if job["metadata"].pop("finalizers", None):
                sim.remove(("Job", job["metadata"]["name"]))
            elif job["metadata"]["name"].endswith("-find") and "status" not in job:
                sim._run(job)
        if before == json.dumps(list(sim.objects.values())):
            return
    raise AssertionError("the backups do not converge")


def describe_jobs(sim: BackupSim) -> list[Manifest]:
    """Returns the specs of the unfinished Jobs, without the generated identifiers."""
    specs = [deepcopy(job["spec"]) for job in sim.of("Job") if "conditions" not in job.get("status", {})]
    for spec in specs:
        spec["template"]["metadata"]["labels"].pop(names.BACKUP_LABEL, None)
        (order,) = (
            entry for entry in spec["template"]["spec"]["containers"][0]["env"] if entry["name"] == ORDER_VARIABLE
        )
        order["value"] = json.loads(order["value"]) | dict.fromkeys(("backup", "uid", "directory", "owner", "spec"))
    return specs


def fork(sim: BackupSim) -> BackupSim:
    """Returns a copy on which to try something irreversible."""
    return deepcopy(sim, {id(sim.metrics): sim.metrics})


@pytest.mark.parametrize("key", [CLUSTER, (names.BACKUP_KIND, "one")], ids=["cluster", "backup"])
@pytest.mark.parametrize("path", cases.JOB)
async def test_job_field(path: str, key: tuple[str, str]) -> None:
    """The settings apply to an existing backup whose Pod cannot start."""
    sim = kubernetes()
    sim.put(names.BACKUP_KIND, "one", {"cluster": {"name": "demo"}, "destination": {"s3": cases.BUCKET}})

    async def observe(spec: Manifest) -> object:
        replace_spec(sim.objects[key], spec)
        await reconcile_backups(sim)
        meta = sim.objects["Job", "one-take"]["metadata"]
        pod = sim.put(
            "Pod", "one-x", {}, "v1", labels=meta["labels"], ownerReferences=[{"kind": "Job", "uid": meta["uid"]}]
        )
        pod["status"] = {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]}
        annotations = sim.objects[names.BACKUP_KIND, "one"]["metadata"].get("annotations", {})
        return describe_jobs(sim), annotations.get(names.JOB_ANNOTATION, "{}")

    await check_round_trip(path, cases.JOB[path], sim.objects[key]["spec"], observe)


@pytest.mark.parametrize("path", cases.RESTORE)
async def test_restore_field(path: str) -> None:
    """These fields matter only while the restore is unfinished."""
    sim = kubernetes()
    pending = {"clusterID": "", "requestID": "r", "requestedClusterID": "c"}
    sim.objects[CLUSTER]["status"] = {"bootstrap": BOOTSTRAPPED["bootstrap"] | pending}

    async def observe(spec: Manifest) -> object:
        replace_spec(sim.objects[CLUSTER], spec)
        await reconcile_backups(sim)
        return describe_jobs(sim)

    await check_round_trip(path, cases.RESTORE[path], {}, observe)


@pytest.mark.parametrize("path", cases.FINAL_BACKUP)
async def test_final_backup_field(path: str) -> None:
    sim = BackupSim()
    settled(sim)

    async def observe(spec: Manifest) -> object:
        replace_spec(sim.objects[CLUSTER], spec)
        await reconcile_backups(sim)
        deleted = fork(sim)
        deleted.remove(CLUSTER)
        is_held = CLUSTER in deleted.objects
        await reconcile_backups(deleted)
        return is_held, describe_jobs(deleted)

    await check_round_trip(path, cases.FINAL_BACKUP[path], {}, observe)


@pytest.mark.parametrize("path", cases.SCHEDULE)
async def test_schedule_field(path: str) -> None:
    """Each spec is in effect for two hourly backups. The second is due before the first has finished."""
    sim = kubernetes()
    sim.now += timedelta(minutes=40)
    schedule = sim.put(names.SCHEDULE_KIND, "hourly", {})

    async def observe(spec: Manifest) -> object:
        replace_spec(schedule, spec)
        start, removed = sim.now, len(sim.removed)
        for _ in range(2):
            sim.now += timedelta(hours=1)
            await reconcile_backups(sim)
        jobs = describe_jobs(sim)
        while describe_jobs(sim):
            sim.work()
            await reconcile_backups(sim)
        minutes = (int(name.rpartition("-")[2]) - start.timestamp() / 60 for name in sim.created)
        return jobs, sorted(minute for minute in minutes if minute > 0), len(sim.removed) - removed

    await check_round_trip(path, cases.SCHEDULE[path], {"cluster": {"name": "demo"}, "schedule": "@hourly"}, observe)
