"""Each alert: a real fault fires it, what the runbook says is done, and it clears (`make test-long PART=alerts`).

The slow ones come first, as several run at a time: some expressions look back ten minutes.
"""

import asyncio
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest
from tests.alerts.monitored_cluster import NAMES, Watched, watched
from tests.apiserver.server import ApiServer
from tests.chaos.bit_flips import damage_value
from tests.chaos.cgroups import cpu_group
from tests.chaos.commands import run
from tests.chaos.limits.clients import codes, start_calls
from tests.chaos.syscalls import injected
from tests.integration.support.copied_directories import copy_directory
from tests.support import raw_http2, releases
from tests.support.process_cluster import MemberProcess, free_ports

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock_operator import crd, names

pytestmark = pytest.mark.timeout(1200)
ROOT = pathlib.Path(__file__).resolve().parents[2]
SUPPORT = ROOT / "tests/integration/support"
UNHURRIED = 10  # times faster, where members come back: by sixty, their ten seconds would be ten minutes
EXPIRES = "tests/charts/test_alerts.py::test_certificate_alert_fires_for_a_real_member_until_renewal"
CONDITIONS = "tests/charts/test_condition_alerts.py::test_exported_conditions_fire_their_alerts"
RELEASE = "tests/alerts/single_member.py::test_release_alerts_fire_for_a_real_member_until_the_release_succeeds"
ARCHIVE = "tests/alerts/single_member.py::test_archive_alerts_fire_for_a_real_archiver"
REPAIR = "tests/alerts/single_member.py::test_repair_alert_fires_for_a_real_member_until_the_alarm_is_cleared"
PAGES = "tests/alerts/single_member.py::test_page_check_alert_fires_for_a_real_member_until_a_check_finishes"
ELSEWHERE = {  # `make test-long PART=alerts` runs these, too
    "OarlockRepairChangedResults critical": REPAIR,
    "OarlockPageCheckOverdue warning": PAGES,
    "OarlockArchiveLag warning": ARCHIVE,
    "OarlockArchiveGap warning": ARCHIVE,
    "OarlockArchiverFailing warning": ARCHIVE,
    "OarlockCertificateExpires warning": EXPIRES,
    "OarlockCertificateExpires critical": EXPIRES,
    "OarlockRolloutStalled warning": CONDITIONS,
    "OarlockMigrationFailed warning": CONDITIONS,
    "OarlockTablesRestricted warning": RELEASE,
    "OarlockActivationHeld warning": RELEASE,
    "OarlockClusterDegraded warning": CONDITIONS,
    "OarlockResourceStalled warning": CONDITIONS,
    "OarlockLeaderUnreachable warning": CONDITIONS,
    "OarlockBackupTooOld warning": "tests/operator/backups/test_backups.py::"
    "test_a_backup_is_overdue_from_its_time_until_one_succeeds",
}


async def followers(now: Watched) -> list[str]:
    leader = await now.cluster.leader()
    return [name for name in NAMES if name != leader]


async def restarted(now: Watched, *options: str) -> None:
    """Each member, the leader last."""
    for name in [*await followers(now), await now.cluster.leader()]:
        member = now.cluster.members[name]
        assert await asyncio.to_thread(member.stop) == 0
        member.options = list(options)
        member.start()
        await now.cluster.participating(*NAMES)


async def test_repeated_elections_fire_the_leader_changes_alert(tmp_path: pathlib.Path) -> None:
    """Machines that stand still while they lead. Remedy: end what holds them up."""
    async with watched(tmp_path, faster=UNHURRIED) as now, now.writing():
        for _ in range(5):
            leader = await now.cluster.leader()
            now.cluster.members[leader].signal(signal.SIGSTOP)
            await now.cluster.leader(other_than=leader)
            now.cluster.members[leader].signal(signal.SIGCONT)
            await now.cluster.participating(*NAMES)
        await now.fires("OarlockLeaderChanges warning")
        await now.calms(660)


async def test_process_on_a_copied_directory_fires_the_duplicate_member_alert(tmp_path: pathlib.Path) -> None:
    """A process is started on a copy of a member's directory. Remedy: stop it."""
    async with watched(tmp_path, faster=UNHURRIED) as now, now.writing():
        original = now.cluster.members[(await followers(now))[0]]
        (root := tmp_path / "copy").mkdir()
        second = MemberProcess(original.name, root, now.cluster.token_file)
        await copy_directory(original, second.directory)
        second.start()
        try:
            await now.fires("OarlockDuplicateMember critical")
        finally:
            second.kill()
        await now.calms(360)


async def test_bug_in_a_timer_fires_the_timers_failed_alert(tmp_path: pathlib.Path) -> None:
    """The remedy is to remove the cause and to retry the timers."""
    async with watched(tmp_path, "--machine", f"{SUPPORT}/billing_machine.py:Billing", faster=UNHURRIED) as now:
        url = now.cluster.members["db-0"].client_url
        (await now.cluster.http.post(f"{url}/v1/commands/schedule", json={"invoices": ["a"]})).raise_for_status()
        await now.fires("OarlockTimersFailed warning")
        for path in ("commands/repair", "timers/failed/retry?all=true"):
            (await now.cluster.http.post(f"{url}/v1/{path}")).raise_for_status()
        await now.calms()


async def test_leaked_leases_fire_the_shared_limit_alerts(tmp_path: pathlib.Path) -> None:
    """The remedy is to revoke leases."""

    async def call_for_each(method: str, leases: range, **fields: int) -> None:
        path, request_type = f"/etcdserverpb.Lease/{method}", getattr(pb, f"{method}Request")
        async with raw_http2.connect(now.cluster.members[await now.cluster.leader()].ports[0]) as grpc:
            grpc.patience_seconds = 60
            for start in leases[::1000]:
                requests = [request_type(ID=start + n, **fields).SerializeToString() for n in range(1000)]
                assert await codes(grpc, await start_calls(grpc, path, requests)) == {Code.OK: 1000}

    async with watched(tmp_path) as now:
        await call_for_each("LeaseGrant", range(1, 80_001), TTL=3600)
        await now.fires("OarlockSharedLimit warning")
        assert await now.fired() == {"OarlockSharedLimit warning"}
        await call_for_each("LeaseGrant", range(80_001, 100_001), TTL=3600)
        await now.fires("OarlockSharedLimit critical")
        await call_for_each("LeaseRevoke", range(1, 21_001))
        await now.calms()


async def test_bug_in_a_periodic_command_fires_its_alert(tmp_path: pathlib.Path) -> None:
    """The remedy is to remove the cause."""
    async with watched(tmp_path, "--machine", f"{SUPPORT}/billing_machine.py:Audit", faster=UNHURRIED) as now:
        await now.fires("OarlockPeriodicCommandFails warning")
        url = now.cluster.members["db-0"].client_url
        (await now.cluster.http.post(f"{url}/v1/commands/repair")).raise_for_status()
        await now.calms()


async def test_unwritable_directory_fires_the_snapshot_failing_alert(tmp_path: pathlib.Path) -> None:
    """Somebody has taken the directory's rights away. Remedy: give them back."""
    async with watched(tmp_path, "--snapshot-entries", "50") as now, now.writing():
        snapshots = now.cluster.members["db-1"].directory / "snapshots"
        run("chattr", "+i", snapshots)
        try:
            await now.fires("OarlockSnapshotFailing warning", seconds=120)
        finally:
            run("chattr", "-i", snapshots)
        await now.calms(360)


async def test_flipped_bit_fires_the_state_damaged_alerts(tmp_path: pathlib.Path) -> None:
    """The repair cannot create its file at first. The warning stays for an hour after the repair."""
    async with watched(tmp_path) as now:
        member = now.cluster.members[(await followers(now))[0]]
        url = await damage_value(member, now.cluster.http)
        run("chattr", "+i", member.directory / "state")
        try:
            assert (await now.cluster.http.get(url)).status_code == 503
            await now.fires("OarlockStateDamaged critical")
        finally:
            run("chattr", "-i", member.directory / "state")
        await asyncio.to_thread(now.prometheus.until, "sum(oarlock_state_repairs_total) == 1", bool)
        await now.fires("OarlockStateDamaged warning")


@pytest.fixture
def server(tmp_path: pathlib.Path) -> Iterator[ApiServer]:
    built = subprocess.run(["bash", ROOT / "tools/kube/build.sh"], check=True, stdout=subprocess.PIPE, text=True)
    running = ApiServer(pathlib.Path(built.stdout.strip()), tmp_path)
    try:
        running.start()
        running.wait()
        yield running
    finally:
        running.stop()


@contextlib.contextmanager
def operator(root: pathlib.Path, port: int, server: ApiServer) -> Iterator[None]:
    """A real one, outside of Kubernetes."""
    settings = {"HOST": "127.0.0.1", "PORT": str(port), "NAMESPACE": "default", "WATCH_NAMESPACE": "default"}
    variables = {f"OARLOCK_OPERATOR_{name}": value for name, value in settings.items()}
    environment = {**os.environ, **variables, "KUBECONFIG": str(server.kubeconfig)}
    with open(root / "operator.log", "wb") as log:
        running = subprocess.Popen([sys.executable, "-m", "oarlock_operator"], env=environment, stdout=log, stderr=log)
    try:
        yield
    finally:
        running.kill()
        running.wait()


async def test_unresponsive_api_server_fires_the_operator_blind_alert(
    tmp_path: pathlib.Path, server: ApiServer
) -> None:
    """The API server is away. Remedy: start it. The members know nothing of all that."""
    for definition in crd.DEFINITIONS.values():
        server.make("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition())
    (port,) = free_ports(1)
    with operator(tmp_path, port, server):
        async with watched(tmp_path, jobs={"operator": {"operator": f"127.0.0.1:{port}"}}) as now, now.writing():
            meta = {"name": "db", "annotations": {names.PAUSED_ANNOTATION: "true"}}  # It would stall without Pods.
            cluster = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": {}}
            server.make(f"/apis/{names.API_VERSION}/namespaces/default/{names.PLURAL}", cluster)
            seen = "oarlock_operator_cluster_seen_timestamp_seconds"
            await asyncio.to_thread(now.prometheus.until, seen, bool, by="cluster")
            server.signal("kube-apiserver", signal.SIGSTOP)
            await now.fires("OarlockOperatorDown warning", "OarlockOperatorBlind warning", seconds=200)
            server.signal("kube-apiserver", signal.SIGCONT)
            await now.calms(120)


async def test_slow_disk_fires_the_slow_disk_alert(tmp_path: pathlib.Path) -> None:
    """Remedy: a disk that is not."""
    async with watched(tmp_path) as now:
        slow = (await followers(now))[0]
        async with now.writing():
            async with injected(now.cluster.members[slow].pid, tmp_path, "delay_enter=700000"):
                await now.fires("OarlockSlowDisk warning")
            await now.calms(360)


async def test_slow_followers_fire_the_commit_lag_and_slow_disk_alerts(tmp_path: pathlib.Path) -> None:
    """Remedy: faster disks below the followers."""
    async with watched(tmp_path) as now, now.writing():
        async with contextlib.AsyncExitStack() as slow:
            for name in await followers(now):
                pid = now.cluster.members[name].pid
                await slow.enter_async_context(injected(pid, tmp_path, "delay_enter=3000000"))
            await now.fires("OarlockCommitLag warning", "OarlockSlowDisk warning")
        await now.calms(360)


async def test_hung_followers_fire_the_impairment_and_stall_alerts(tmp_path: pathlib.Path) -> None:
    """The remedy is to repair the disks."""
    async with watched(tmp_path) as now, now.writing():
        now.allowed = {"OarlockCommitLag warning", "OarlockSlowDisk warning", "OarlockQuorumAtRisk warning"}
        async with contextlib.AsyncExitStack() as hung:
            for name in await followers(now):
                await hung.enter_async_context(
                    injected(now.cluster.members[name].pid, tmp_path, "delay_enter=200000000")
                )
            await now.fires("OarlockMemberImpaired warning", "OarlockCommitStalled critical")
        await now.calms(360)


async def test_wrong_peer_port_fires_the_peer_unreachable_alert(tmp_path: pathlib.Path) -> None:
    """The remedy is to listen on the advertised port."""
    async with watched(tmp_path) as now:
        now.allowed = {"OarlockMemberDown warning", "OarlockQuorumAtRisk warning"}
        member = now.cluster.members[(await followers(now))[0]]

        async def restart(*options: str) -> None:
            assert await asyncio.to_thread(member.stop) == 0
            member.options = list(options)
            member.start()

        await restart(f"--listen-peer=127.0.0.1:{free_ports(1)[0]}", f"--peer-url={member.peer_url}")
        await now.fires("OarlockPeerUnreachable warning")
        await restart()
        await now.calms()


async def test_small_cpu_limit_fires_the_throttling_alert(tmp_path: pathlib.Path) -> None:
    """The remedy is to raise the limit."""
    with cpu_group("alert") as cpu:
        async with watched(tmp_path) as now, now.writing(clients=12):
            now.allowed = {"OarlockSlowDisk warning"}  # The limit also delays the log's thread.
            (cpu.group / "cgroup.procs").write_text(str(now.cluster.members[(await followers(now))[0]].pid))
            with cpu.limited(0.03):
                await now.fires("OarlockCpuThrottled warning")
            await now.calms(360)


async def test_full_disk_fires_the_disk_filling_up_and_apply_lag_alerts(tmp_path: pathlib.Path) -> None:
    """Of one member, which then can neither store nor apply. Remedy: a larger volume."""
    async with watched(tmp_path, small=["db-1"]) as now, now.writing(size=4000):
        disk = now.cluster.disks["db-1"]
        await now.fires("OarlockDiskFillingUp warning")
        await asyncio.to_thread(disk.fill)
        await now.fires("OarlockDiskFillingUp critical", "OarlockApplyLag warning", seconds=400)
        await asyncio.to_thread(disk.grow, 4000)
        await now.calms()


async def test_loss_of_two_members_fires_the_no_leader_alert(tmp_path: pathlib.Path) -> None:
    """Two machines are off. Remedy: start them."""
    async with watched(tmp_path, faster=UNHURRIED) as now, now.writing():
        for name in NAMES[1:]:
            now.cluster.members[name].kill()
        await now.fires("OarlockNoLeader critical")
        for name in NAMES[1:]:
            now.cluster.members[name].start()
        await now.calms()


async def test_killed_follower_fires_the_member_down_and_quorum_at_risk_alerts(tmp_path: pathlib.Path) -> None:
    """Of three, so that the quorum is at risk. Remedy: start it."""
    async with watched(tmp_path) as now, now.writing():
        down = (await followers(now))[0]
        now.cluster.members[down].kill()
        await now.fires("OarlockMemberDown warning", "OarlockQuorumAtRisk warning")
        now.cluster.members[down].start()
        await now.calms()


async def test_nondeterministic_command_fires_the_states_differ_alert(tmp_path: pathlib.Path) -> None:
    """A command that comes to another result on each member. Remedy: the current release and the corrected class."""
    options = "--machine", f"{SUPPORT / 'buggy_machines.py'}:Drift"
    released = releases.python("c3a9aec", tmp_path / "released")  # In that release, every member executes commands.
    async with watched(tmp_path, *options, faster=UNHURRIED, python=released) as now:
        leader = now.cluster.members[await now.cluster.leader()]
        (await now.cluster.http.post(f"{leader.client_url}/v1/commands/add")).raise_for_status()
        await now.fires("OarlockStatesDiffer critical")
        for member in now.cluster.members.values():
            assert await asyncio.to_thread(member.stop) == 0
        for member in now.cluster.members.values():
            member.python, member.options = (
                [sys.executable],
                ["--machine", f"{SUPPORT / 'buggy_machines_fixed.py'}:Drift"],
            )
            member.start()
        await now.calms()


async def test_a_rolling_restart_fires_nothing(tmp_path: pathlib.Path) -> None:
    async with watched(tmp_path, faster=UNHURRIED) as now, now.writing():
        await restarted(now)
        await asyncio.sleep(10)
        assert await now.fired() == set()
