"""Fires the alerts about releases, repairs, page checks and archives with a real member and a real Prometheus."""

import contextlib
import pathlib
import sys

import pytest
from tests.chaos.syscalls import injected
from tests.charts.rendering import ROOT
from tests.e2e.prometheus import scraping
from tests.support.archives import archiving
from tests.support.disk.page_damage import hide_key
from tests.support.process_cluster import cluster
from tools.monitoring import alerts

DAY = 86_400


async def test_release_alerts_fire_for_a_real_member_until_the_release_succeeds(tmp_path: pathlib.Path) -> None:
    firing = 'ALERTS{alertname=~"Oarlock(ActivationHeld|TablesRestricted|MigrationFailed)",alertstate="firing"}'
    rules = tmp_path / "alerts.yaml"
    rules.write_text(alerts.rules(faster=DAY))
    releases = ROOT / "tests/integration/support/releases_machine.py"
    async with cluster(tmp_path, "db-0", options=["--machine", f"{releases}:V1"]) as running:
        member = running.members["db-0"]
        targets = {"db-0": member.ops_url.removeprefix("http://")}
        with scraping(tmp_path, {"members": targets}, rules=[rules]) as prometheus:
            prometheus.until(
                "oarlock_machine_active_class_version", lambda found: found == {"db-0": 1}, by="pod", seconds=90
            )
            for release, options, expected in (
                ("NO_INDEX", ["--hold-class-version"], {"OarlockActivationHeld", "OarlockTablesRestricted"}),
                ("RAISES", [], {"OarlockMigrationFailed"}),
                ("V2", [], set()),
            ):
                member.kill()
                member.options = ["--machine", f"{releases}:{release}", *options]
                member.start()
                prometheus.until(
                    firing, lambda found, expected=expected: set(found) == expected, by="alertname", seconds=90
                )


async def test_repair_alert_fires_for_a_real_member_until_the_alarm_is_cleared(tmp_path: pathlib.Path) -> None:
    firing = 'ALERTS{alertname="OarlockRepairChangedResults",alertstate="firing"}'
    rules = tmp_path / "alerts.yaml"
    rules.write_text(alerts.rules(faster=60))
    async with cluster(tmp_path, "db-0") as running:
        member, http = running.members["db-0"], running.http
        for key in ("account", "zebra"):
            (await http.put(f"{member.client_url}/v1/kv/{key}")).raise_for_status()
        member.stop()  # This commits the keys to the file. A start would find the damage, so the damage comes later.
        member.start()
        await running.participating("db-0")
        hide_key(next((member.directory / "state").glob("*.mdb")), b"zebra")
        (await http.put(f"{member.client_url}/v1/kv/zebra", headers={"If-None-Match": "*"})).raise_for_status()
        await http.post(f"{member.peer_url}/admin/defragment")
        targets = {"db-0": member.ops_url.removeprefix("http://")}
        with scraping(tmp_path, {"members": targets}, rules=[rules]) as prometheus:
            prometheus.until(firing, bool, seconds=90)
            (await http.post(f"{member.peer_url}/admin/clear-alarm")).raise_for_status()
            prometheus.until(firing, lambda found: not found, seconds=90)


@pytest.mark.timeout(300)
async def test_page_check_alert_fires_for_a_real_member_until_a_check_finishes(tmp_path: pathlib.Path) -> None:
    """The member cannot start the process of the check. Its pause and the alert's threshold are shortened."""
    firing = 'ALERTS{alertname="OarlockPageCheckOverdue",alertstate="firing"}'
    rules = tmp_path / "alerts.yaml"
    rules.write_text(alerts.rules(faster=60).replace("> 3600", "> 10"))
    async with cluster(tmp_path, "db-0") as running:
        member, launcher = running.members["db-0"], ROOT / "tests/chaos/stopping_member.py"
        (await running.http.put(f"{member.client_url}/v1/kv/key", content=bytes(1 << 20))).raise_for_status()
        member.stop()
        member.start(sys.executable, "-P", str(launcher), str(tmp_path / "trigger"), '{"page_check_seconds": 5}')
        await running.participating("db-0")
        targets = {"db-0": member.ops_url.removeprefix("http://")}
        async with contextlib.AsyncExitStack() as fault:
            await fault.enter_async_context(injected(member.process.pid, tmp_path, "error=EMFILE", calls="socketpair"))
            with scraping(tmp_path, {"members": targets}, rules=[rules]) as prometheus:
                prometheus.until(firing, bool, seconds=120)
                await fault.aclose()
                prometheus.until(firing, lambda found: not found, seconds=120)


@pytest.mark.timeout(600)
async def test_archive_alerts_fire_for_a_real_archiver(tmp_path: pathlib.Path) -> None:
    rules, archive = tmp_path / "alerts.yaml", tmp_path / "archive"
    rules.write_text(alerts.rules(faster=60))
    async with cluster(tmp_path, "db-0") as running:
        member = running.members["db-0"]
        variables = {"OARLOCK_PEERS": member.peer_url, "OARLOCK_TOKEN_FILE": str(running.token_file)}
        with (
            archiving(archive, tmp_path, variables, "--interval", "200ms") as archiver,
            scraping(tmp_path, {"db": {"": archiver.address}}, rules=[rules]) as prometheus,
        ):

            def wait_for(name: str) -> None:
                prometheus.until(f'ALERTS{{alertname="{name}",alertstate="firing"}}', bool, seconds=200)

            archiver.catch_up()
            files = [set(archive.rglob("*.zst"))]
            for key in "ab":
                (await running.http.put(f"{member.client_url}/v1/kv/{key}")).raise_for_status()
                archiver.catch_up()
                files.append(set(archive.rglob("*.zst")))
            archiver.stop()
            for file in files[1] - files[0]:
                file.unlink()
            archiver.start()
            wait_for("OarlockArchiveGap")
            assert archiver.catch_up()["gaps"] == 1
            member.kill()
            wait_for("OarlockArchiveLag")
            archiver.kill()
            wait_for("OarlockArchiverFailing")
