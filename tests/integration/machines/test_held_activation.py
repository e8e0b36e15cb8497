"""Takes real members through a held release, its rollback, a failing migration and a corrected release."""

import json
import re
from pathlib import Path

import pytest
from tests.integration.support.machine_cluster import NAMES, MachineCluster, machine_cluster, machine_option, until
from typer.testing import CliRunner, Result

from oarlock.cli.app import build_app

HOLD = "--hold-class-version"


async def deploy(cluster: MachineCluster, release: str, holders: str = "") -> None:
    for name, member in cluster.members.items():
        member.options = [*machine_option(f"releases_machine.py:{release}"), *([HOLD] if name in holders else [])]
    await cluster.crash(*NAMES)


def oarlock(*arguments: object) -> Result:
    result = CliRunner().invoke(build_app(str(arguments[0])), list(map(str, arguments)))
    assert result.exit_code == 0, result.output
    return result


async def wait_for_reports(cluster: MachineCluster, problem: str, metric: str, value: int) -> None:
    async def is_reported() -> bool:
        response = await cluster.running.http.get(f"{cluster.members['a'].client_url}/v1/overview")
        assert "private" not in response.text
        highest = max([await cluster.metric(name, f"oarlock_machine_{metric}") for name in NAMES])
        return highest == value and problem in {found["code"] for found in response.json()["problems"]}

    await until(is_reported)


@pytest.mark.long
async def test_a_held_release_is_visible_and_can_be_rolled_back(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, "releases_machine.py:V1", HOLD) as cluster:
        first, backup = cluster.members["a"], tmp_path / "backup"
        status = ("member", "status", "-p", first.peer_url, "--token-file", cluster.running.token_file)
        await cluster.do("add", email="ann")

        await deploy(cluster, "NO_INDEX", holders="c")
        await cluster.lead("a")
        await wait_for_reports(cluster, "activation_held", "held_class_version", 2)
        await wait_for_reports(cluster, "tables_restricted", "restricted_tables", 1)
        result = oarlock(*status)
        assert re.findall(r"(\S+) *$", result.stdout, re.MULTILINE) == ["CLASS", "2", "2", "2"]
        assert "Class version 1 is active. The activation of version 2 is held." in result.stderr
        assert "may reject writes to users" in result.stderr

        await deploy(cluster, "V1")
        assert await cluster.do("add", email="bob") == 1

        await deploy(cluster, "DUPLICATE")
        await wait_for_reports(cluster, "migration_failed", "activation_failing", 1)
        assert "remove the duplicate" in oarlock(*status).stderr

        await deploy(cluster, "V2", holders="c")
        assert await cluster.do("add", email="eve") == 1
        await cluster.converge()
        oarlock("snapshot", "save", backup, "-e", first.client_url)
        report = oarlock("machine", "check", backup, *machine_option("releases_machine.py:V2"), "--json")
        assert json.loads(report.stdout)["tables"][0] == {"name": "users", "rows_before": 3, "rows_after": 3}

        cluster.members["c"].options.remove(HOLD)
        await cluster.crash("c")
        await cluster.wait_for("class_version", 2)
        assert await cluster.reported("held_class_version") == {0}
        assert await cluster.do("add", email="max") == 2
