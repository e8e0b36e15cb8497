"""RaftBackups and their schedules, as scenarios: once for each time, whole or not at all, and the newest stays."""

import itertools
import random
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.operator.backups.support import BACKUP, DESTINATION, live, schedule
from tests.operator.fake.backups import BackupSim

from oarlock_operator import names
from oarlock_operator.api.backup import BackupRetention
from oarlock_operator.backups.schedules import (
    FAILED_KEPT,
    ScheduledBackup,
    find_expired,
    find_missed_time,
    find_next_time,
    schedule_error,
)

ZONES = ("Etc/UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe")
CRONS = ("*/7 * * * *", "30 2 * * *", "0 */6 * * *", "15 1,2,3 * * SUN", "0 0 1 * *")


moments = st.integers(0, 366 * 24 * 60).map(
    lambda minutes: datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=minutes)
)


@settings(deadline=None, max_examples=50)
@given(cron=st.sampled_from(CRONS), zone=st.sampled_from(ZONES), since=moments, minutes=st.integers(0, 60 * 24))
def test_missed_returns_the_latest_scheduled_time_that_has_passed(
    cron: str, zone: str, since: datetime, minutes: int
) -> None:
    """Reading the schedule forwards and backwards says the same, also where clocks are put forward or back."""
    spec, now, last = schedule(cron, timeZone=zone), since + timedelta(minutes=minutes), None
    at = find_next_time(spec, since)
    while at <= now:
        last, at = at, find_next_time(spec, at)
    assert find_missed_time(spec, since, now) == last


def test_a_backup_at_a_certain_hour_is_made_once_a_day_when_clocks_change() -> None:
    spec, at = schedule("30 2 * * *", timeZone="Europe/Berlin"), datetime(2026, 1, 1, tzinfo=UTC)
    days = []
    while at < datetime(2026, 12, 31, tzinfo=UTC):
        at = find_next_time(spec, at)
        days.append(at)
    assert len(days) == 365
    assert all(timedelta(hours=22) < b - a < timedelta(hours=26) for a, b in itertools.pairwise(days))


def test_time_missed_by_more_than_the_starting_deadline_is_skipped() -> None:
    spec, since = schedule(startingDeadlineSeconds=600), datetime(2026, 1, 1, 0, 30, tzinfo=UTC)
    assert find_missed_time(spec, since, since + timedelta(minutes=40)) == since + timedelta(minutes=30)
    assert find_missed_time(spec, since, since + timedelta(minutes=41)) is None


@pytest.mark.parametrize(
    ("cron", "zone"),
    [("0 2 * JAN", "Etc/UTC"), ("0 0 2 * * *", "Etc/UTC"), ("0 2 30 2 *", "Etc/UTC"), ("0 2 * * *", "Moon")],
)
def test_invalid_schedule_gives_an_error_message(cron: str, zone: str) -> None:
    assert schedule_error(schedule(cron, timeZone=zone)).endswith(".")
    assert not schedule_error(schedule())


@given(
    ages=st.lists(
        st.tuples(st.integers(0, 100), st.sampled_from(["verified", "failed", ""])),
        max_size=12,
        unique_by=lambda one: one[0],
    ),
    keep=st.none() | st.integers(1, 5),
    hours=st.none() | st.integers(1, 50),
)
def test_retention_honors_keep_last_and_max_age(
    ages: list[tuple[int, str]], keep: int | None, hours: int | None
) -> None:
    now = datetime(2026, 1, 10, tzinfo=UTC)
    made = [
        ScheduledBackup(str(age), now - timedelta(hours=age), verified=what == "verified", failed=what == "failed")
        for age, what in ages
    ]
    retention = BackupRetention(keep_last=keep, max_age_seconds=hours and hours * 3600)
    gone = find_expired(made, retention, now)
    whole = sorted((one for one in made if one.verified), key=lambda one: one.at, reverse=True)
    left = [one for one in whole if one not in gone]
    assert left[:1] == whole[:1], "the newest verified one is gone"
    assert left == whole[: len(left)], "an older one was kept in the place of a newer"
    assert keep is None or len(left) <= keep
    assert hours is None or all(now - one.at <= timedelta(hours=hours) for one in left[1:])
    if keep is None and hours is None:
        assert left == whole
    assert all(one.verified or one.failed for one in gone), "a running one is gone"
    assert sum(one.failed for one in made if one not in gone) <= FAILED_KEPT


def test_retention_keeps_the_last_backup_of_a_cluster_that_was_lost() -> None:
    """One that began empty under its name is backed up by the same schedule."""
    now = datetime(2026, 1, 10, tzinfo=UTC)
    made = [
        ScheduledBackup(f"{of}-{age}", now - timedelta(hours=age), verified=True, cluster_id=of)
        for of, ages in (("new", range(9)), ("lost", range(9, 12)))
        for age in ages
    ]
    gone = find_expired(made, BackupRetention(keep_last=2, max_age_seconds=3600), now)
    assert [one.name for one in made if one not in gone] == ["new-0", "new-1", "lost-9"]


async def test_a_backup_is_taken_and_stays_as_a_record() -> None:
    sim = BackupSim()
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await live(sim, 5)
    assert sim.condition("one")["reason"] == "ClusterNotFound"
    sim.add_cluster()
    await live(sim, 20)
    condition = sim.condition("one")
    assert (condition["status"], condition["reason"]) == ("True", "Verified"), condition
    status = sim.objects[names.BACKUP_KIND, "one"]["status"]
    assert (status["sizeBytes"], status["index"], status["clusterID"]) == (10, 7, "c")
    sim.now += timedelta(days=1)
    await live(sim, 5)
    assert not sim.of("Job"), "it was taken again"
    sim.remove((names.BACKUP_KIND, "one"))
    await live(sim, 5)
    assert [files for files in sim.stored.values() if files] == [{"data", "manifest"}], "what is stored shall stay"


async def test_delete_policy_deletes_the_stored_data_before_the_raftbackup() -> None:
    sim = BackupSim()
    sim.add_cluster()
    sim.put(names.BACKUP_KIND, "one", {**BACKUP, "deletionPolicy": "Delete"})
    await live(sim, 20)
    sim.remove((names.BACKUP_KIND, "one"))
    assert sim.of(names.BACKUP_KIND), "it went before what is stored"
    await live(sim, 20)
    assert not sim.of(names.BACKUP_KIND)
    assert not any(sim.stored.values())


async def test_job_pod_inherits_member_pod_settings_but_not_the_member_selector() -> None:
    """Taints, registries and policies are the same for it; the members' own labels are not."""
    sim = BackupSim()
    sim.add_cluster()
    pod = {"labels": {"team": "a"}, "tolerations": [{"key": "db"}], "imagePullSecrets": [{"name": "registry"}]}
    sim.objects[names.KIND, "demo"]["spec"]["pod"] = pod
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await sim.reconciler().reconcile(woken=True)
    (job,) = sim.of("Job")
    template = job["spec"]["template"]
    assert template["metadata"]["labels"]["team"] == "a"
    assert {key: template["spec"][key] for key in ("tolerations", "imagePullSecrets")} == {
        key: pod[key] for key in ("tolerations", "imagePullSecrets")
    }
    labels = template["metadata"]["labels"]
    assert any(labels.get(key) != value for key, value in names.selector("demo").items()), "it looks like a member"


async def test_replacement_job_pod_waits_until_the_first_has_terminated() -> None:
    """Else one that was thought dead could delete what the other has just read back."""
    sim = BackupSim()
    sim.add_cluster()
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await live(sim, 20, until=lambda: ("Job", "one-take") in sim.objects)
    job = sim.objects["Job", "one-take"]
    assert job["spec"]["podReplacementPolicy"] == "Failed"
    owner = {"kind": "Job", "uid": job["metadata"]["uid"]}
    pod = sim.put("Pod", "one-take-x", {"nodeName": "node-7"}, "v1", ownerReferences=[owner])
    pod["metadata"]["labels"] = job["spec"]["template"]["metadata"]["labels"]
    pod["status"] = {"phase": "Running"}
    pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    await sim.reconciler().reconcile(woken=True)
    condition = sim.condition("one")
    assert condition["reason"] == "PodWaiting"
    assert "kubectl delete node node-7." in condition["message"]


async def test_backup_does_not_block_the_deletion_of_its_namespace() -> None:
    sim = BackupSim()
    sim.add_cluster()
    sim.put(names.BACKUP_KIND, "one", {**BACKUP, "deletionPolicy": "Delete"})
    await live(sim, 20)
    sim.terminating = True
    sim.remove((names.BACKUP_KIND, "one"))
    await live(sim, 5)
    assert not sim.of(names.BACKUP_KIND)
    assert [files for files in sim.stored.values() if files] == [{"data", "manifest"}]


async def test_failing_job_marks_the_backup_as_failed_and_stores_no_manifest() -> None:
    sim = BackupSim(seed=1, fault_rate=1.0)
    sim.add_cluster()
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await live(sim, 200, until=lambda: sim.condition("one").get("status") == "False")
    assert sim.condition("one")["status"] == "False"
    assert not any("manifest" in files for files in sim.stored.values())


async def test_schedule_creates_no_backups_while_its_cluster_is_paused() -> None:
    sim = BackupSim()
    sim.add_cluster()
    sim.put(names.SCHEDULE_KIND, "hourly", {**BACKUP, "schedule": "0 * * * *"})
    sim.objects[names.KIND, "demo"]["metadata"]["annotations"] = {names.PAUSED_ANNOTATION: "true"}
    await live(sim, 300, step=5)
    status = sim.objects[names.SCHEDULE_KIND, "hourly"]["status"]
    assert not sim.of(names.BACKUP_KIND)
    assert "nextScheduleTime" not in status
    assert status["conditions"][0]["reason"] == "ClusterPaused"
    due = "oarlock_operator_backup_due_timestamp_seconds"
    labels = {"namespace": "default", "cluster": "demo", "raft_cluster": "demo", "schedule": "hourly"}
    assert sim.metrics.registry.get_sample_value(due, labels) is None
    sim.objects[names.KIND, "demo"]["metadata"]["annotations"] = {}
    await live(sim, 30)
    assert len(sim.created) == 1, "of five that were missed the last is made up for"
    assert sim.metrics.registry.get_sample_value(due, labels) is not None


async def test_a_backup_is_overdue_from_its_time_until_one_succeeds() -> None:
    """What OarlockBackupTooOld counts from; the remedy is room where backups are stored."""
    sim = BackupSim(seed=1, fault_rate=1.0)
    sim.add_cluster()
    sim.put(names.SCHEDULE_KIND, "hourly", {**BACKUP, "schedule": "0 * * * *"})
    first = sim.now + timedelta(hours=1)
    labels = {"namespace": "default", "cluster": "demo", "raft_cluster": "demo", "schedule": "hourly"}

    def due() -> float | None:
        return sim.metrics.registry.get_sample_value("oarlock_operator_backup_due_timestamp_seconds", labels)

    await live(sim, 200)
    assert sim.of(names.BACKUP_KIND), "none was tried"
    assert due() == first.timestamp(), "one that failed counts for none"
    sim.fault_rate = 0.0
    await live(sim, 90)
    assert (due() or 0) > sim.now.timestamp()


async def test_new_cluster_is_restored_from_a_backup_once_its_seed_is_chosen() -> None:
    """Once `found` has written down who begins; another backup that is named meanwhile takes the place of the first."""
    sim = BackupSim()
    sim.add_cluster()
    cluster = sim.objects[names.KIND, "demo"]
    cluster["spec"]["bootstrap"] = {"restore": {**DESTINATION, "keyPrefix": "app/"}}
    await live(sim, 5)
    assert not sim.of("Job"), "nobody knows yet who begins"
    bootstrap_status = {"seed": "demo-0", "nodeID": "demo-0-a", "requestID": "r", "requestedClusterID": "c"}
    cluster["status"] = {"bootstrap": bootstrap_status}
    await sim.reconciler().reconcile(woken=True)
    (first,) = sim.of("Job")
    cluster["spec"]["bootstrap"]["restore"]["keyPrefix"] = ""
    await sim.reconciler().reconcile(woken=True)
    assert "deletionTimestamp" in sim.of("Job")[0]["metadata"]
    await live(sim, 20, until=lambda: cluster["status"].get("restore", {}).get("reason") == "Restored")
    assert sim.restore_requests == ["r"]
    assert first["metadata"]["uid"] not in {job["metadata"]["uid"] for job in sim.of("Job")}
    assert (cluster["status"]["restore"]["keys"], cluster["status"]["bootstrap"]) == (3, bootstrap_status)
    bootstrap_status["clusterID"] = "c+1"
    await live(sim, 30)
    assert sim.restore_requests == ["r"]


@pytest.mark.parametrize(("lost", "expected"), [(False, ("Restored", 3)), (True, ("ResultLost", 0))])
async def test_restore_result_is_reported_if_the_cluster_starts_before_the_job_ends(
    lost: bool, expected: tuple[str, int]
) -> None:
    sim = BackupSim()
    sim.add_cluster()
    cluster = sim.objects[names.KIND, "demo"]
    cluster["spec"]["bootstrap"] = {"restore": DESTINATION}
    bootstrap_status = {"seed": "demo-0", "nodeID": "demo-0-a", "requestID": "r", "requestedClusterID": "c"}
    cluster["status"] = {"bootstrap": bootstrap_status}
    await live(sim, 20, until=lambda: cluster["status"].get("restore", {}).get("reason") == "Restoring")
    while not sim.restore_requests:
        sim.work()
    bootstrap_status["clusterID"] = "c+1"
    if lost:
        sim.remove(("Job", "demo-restore"))
    await sim.reconciler().reconcile(woken=True)
    assert (cluster["status"]["restore"]["reason"], cluster["status"]["restore"]["keys"]) == expected


async def test_retention_keeps_a_backup_until_the_restore_from_it_has_finished() -> None:
    sim = BackupSim()
    sim.add_cluster()
    sim.put(names.SCHEDULE_KIND, "often", {**BACKUP, "schedule": "*/10 * * * *", "retention": {"keepLast": 1}})
    await live(sim, 60, until=lambda: any("manifest" in files for files in sim.stored.values()))
    directory, files = next(iter(sim.stored.items()))
    where = {"persistentVolumeClaim": {"claimName": "backups", "path": f"{directory}/"}}
    copy = sim.put(names.KIND, "copy", {"replicas": 1, "bootstrap": {"restore": where}})
    await live(sim, 60)
    assert len(sim.stored) > 2
    assert files == {"manifest", "data"}
    copy["status"] = {"bootstrap": {"seed": "copy-0", "nodeID": "copy-0-a", "clusterID": "c+1"}}
    await live(sim, 60)
    assert not files, "it has had its time"


@pytest.mark.ci_cases("0", "1", "2")
@pytest.mark.parametrize("seed", range(16))
async def test_schedule_invariants_hold_under_random_faults(seed: int) -> None:
    """Failing Jobs, lost answers, an operator that dies anywhere: `BackupSim` objects to what may never be."""
    rng, sim = random.Random(seed), BackupSim(seed, fault_rate=0.2)
    sim.add_cluster()
    spec = {
        **BACKUP,
        "schedule": rng.choice(["*/10 * * * *", "0 * * * *"]),
        "concurrencyPolicy": rng.choice(["Allow", "Forbid", "Replace"]),
        "retention": rng.choice([{"keepLast": 2}, {"maxAgeSeconds": 3600}, {}]),
    }
    sim.put(names.SCHEDULE_KIND, "often", spec)
    for _ in range(6):
        if rng.random() < 0.5:
            sim.crash_in = rng.randrange(1, 6)
        if rng.random() < 0.2:
            sim.now += timedelta(minutes=rng.randrange(200))  # nobody was there
        await live(sim, rng.randrange(20, 90), step=rng.choice([2, 5]))
    sim.fault_rate, sim.crash_in = 0.0, None
    await live(sim, 120, step=4)
    labels = {"namespace": "default", "cluster": "demo", "raft_cluster": "demo", "schedule": "often"}
    last = sim.metrics.registry.get_sample_value("oarlock_operator_backup_last_success_timestamp_seconds", labels)
    assert last is not None
    assert sim.now.timestamp() - last < 2 * 3600, "it has come to rest without a backup"
    complete = [files for files in sim.stored.values() if "manifest" in files]
    assert all(files == {"manifest", "data"} for files in complete)
    if "keepLast" in spec["retention"]:
        conditions = [sim.condition(one["metadata"]["name"]) for one in sim.of(names.BACKUP_KIND)]
        assert sum(one.get("status") == "True" for one in conditions) <= 3  # The newest may have no status yet.
