"""Runs the Compose profile `monitoring` as plain processes. Only the addresses and paths in its files are replaced."""

import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.e2e.prometheus import Prometheus, serving
from tests.support import grafana
from tests.support.compose_processes import CERTIFICATES, MEMBERS, ROOT, SERVICES, Project
from tests.support.waiting import wait_until
from tools.laptop.dashboard import DASHBOARD


def mounted(service: str, path: str) -> Path:
    """Returns the file or directory of the checkout that is mounted at `path`."""
    (source,) = (mount.split(":")[0] for mount in SERVICES[service]["volumes"] if mount.endswith(f":{path}:ro"))
    return (ROOT / "examples/compose" / source).resolve(strict=True)


CONFIGURATION = mounted("prometheus", "/etc/prometheus/prometheus.yml").read_text()


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    if not shutil.which("prometheus"):
        pytest.skip("needs Prometheus (Debian: prometheus)")
    project = Project(tmp_path)
    project.run(CERTIFICATES)
    with project.up():
        project.wait_for_state("Idle")
        assert not any(map(project.is_healthy, MEMBERS))  # These failed checks must not count as client errors.
        project.run("docker compose run --rm bootstrap")
        project.run("docker compose run --rm credentials")
        yield project


@pytest.fixture
def prometheus(project: Project) -> Iterator[Prometheus]:
    configuration = yaml.safe_load(re.sub(r"\w+:2381", lambda found: project.addresses[found[0]], CONFIGURATION))
    configuration["rule_files"] = [str(mounted("prometheus", path)) for path in configuration["rule_files"]]
    with serving(project.root, configuration) as prometheus:
        prometheus.until("sum(oarlock_member_ready offset 1s) == 3", bool, 60)
        yield prometheus


def first_screen(prometheus: Prometheus) -> grafana.Screen:
    now = int(time.time())
    return grafana.read_first_screen(prometheus, grafana.chosen(prometheus, "compose", "oarlock"), now - 900, now, 60)


def active_alerts(prometheus: Prometheus) -> set[str]:
    """Returns the pending and firing alerts after the next evaluation, except those about the test host's resources."""

    def rules() -> list[dict]:
        groups = prometheus.http.get(f"{prometheus.url}/api/v1/rules").json()["data"]["groups"]
        return [rule for group in groups for rule in group["rules"]]

    before = {rule["lastEvaluation"] for rule in rules()}
    wait_until(lambda: before.isdisjoint(rule["lastEvaluation"] for rule in rules()), interval=0.5)
    assert {rule["health"] for rule in rules()} == {"ok"}
    of_host = {"OarlockDiskFillingUp", "OarlockSlowDisk", "OarlockCpuThrottled"}
    return {rule["name"] for rule in rules() if rule["alerts"]} - of_host


@pytest.mark.long
def test_first_screen_has_data_and_shows_a_killed_leader_as_an_election(
    project: Project, prometheus: Prometheus
) -> None:
    assert active_alerts(prometheus) == set()
    before = first_screen(prometheus)
    assert [panel for panel, values in before.items() if not values] == []
    assert (before["Quorum"], before["Members"]) == ({"quorum": 1}, {"ready": 3, "expected": 3})
    assert before["Client errors"] == {"HTTP": 0, "gRPC": 0}

    (leader,) = before["Leader"]
    project.kill(leader.replace("oarlock-", "m"))
    prometheus.until("oarlock_raft_failure_tolerance == 0 and on () sum(up) == 2", bool, 60)
    assert active_alerts(prometheus) == {"OarlockMemberDown", "OarlockQuorumAtRisk"}
    wait_until(lambda: first_screen(prometheus)["Members"] == {"ready": 2, "expected": 3}, interval=0.5)
    wait_until(lambda: first_screen(prometheus)["Leader"].keys() - {leader, "none"}, interval=0.5)
    after = first_screen(prometheus)
    new_terms = after["Term"]["term"] - before["Term"]["term"]
    assert after["Elections"]["elections"] - before["Elections"]["elections"] == new_terms >= 1
    assert after["Quorum"] == {"quorum": 1}


def test_files_of_the_profile_refer_to_each_other() -> None:
    def provisioned(kind: str, key: str) -> dict:
        (file,) = mounted("grafana", f"/etc/grafana/provisioning/{kind}").iterdir()
        (item,) = yaml.safe_load(file.read_text())[key]
        return item

    configuration, source = yaml.safe_load(CONFIGURATION), provisioned("datasources", "datasources")
    assert [mounted("prometheus", path).name for path in configuration["rule_files"]] == ["alerts.yaml"]
    assert source["jsonData"]["timeInterval"] == configuration["global"]["scrape_interval"]
    directory = provisioned("dashboards", "providers")["options"]["path"]
    assert list(mounted("grafana", directory).iterdir()) == [grafana.FILE]
    home = SERVICES["grafana"]["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"]
    assert home == f"{directory}/{grafana.FILE.name}"
    assert DASHBOARD.startswith(f"/d/{grafana.dashboard()['uid']}?")
