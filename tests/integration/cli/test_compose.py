"""Tests examples/compose/compose.yaml, its guide and `make dashboard` with plain processes instead of containers."""

import contextlib
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from tests.support.compose_processes import BUILD, MEMBERS, ROOT, SERVICES, Project, guide
from tests.support.manual import CURRENT, Edition
from tests.support.waiting import wait_until
from tools.laptop import commands, dashboard

from oarlock.version import __version__

TASKS = ["certificates", "bootstrap", "credentials"]


def test_services_use_the_local_image_and_none_starts_the_bootstrap() -> None:
    image = f"localhost/oarlock/node:{__version__}"
    own = [SERVICES[name] for name in (*MEMBERS, *TASKS)]
    assert {(service["image"], service["pull_policy"], service["init"]) for service in own} == {(image, "never", True)}
    assert f"--target node -t {image} ." in BUILD
    profiles = {name: service["profiles"] for name, service in SERVICES.items() if name not in MEMBERS}
    assert profiles == {**{name: ["manual"] for name in TASKS}, "prometheus": ["monitoring"], "grafana": ["monitoring"]}
    assert all(port.startswith("127.0.0.1:") for service in SERVICES.values() for port in service.get("ports", ()))
    assert not any("depends_on" in service for service in SERVICES.values())
    assert "restart" not in SERVICES["bootstrap"]
    directory = SERVICES["m1"]["environment"]["OARLOCK_DATA_DIR"]
    assert f"install -d -o 65532 -g 65532 {directory} /etc/oarlock\n" in (ROOT / "Dockerfile").read_text()


@pytest.mark.slow
def test_cluster_is_formed_once_and_is_not_replaced_after_it_has_lost_its_volumes(
    tmp_path: Path, edition: Edition
) -> None:
    _, secrets, start, use = guide(edition)
    project, (up, *tasks) = Project(tmp_path, edition), start.splitlines()
    if edition is CURRENT:
        project.run(secrets)
        mounted = {mount.partition(":")[0] for name in MEMBERS for mount in SERVICES[name]["volumes"]}
        assert [key.parent.name for key in tmp_path.rglob("ca.key")] == ["ca"]
        assert "ca" not in mounted
    else:
        subprocess.run(["bash", "-ec", secrets], cwd=tmp_path, check=True)
    assert up == "docker compose up --detach"
    with project.up():
        for task in tasks:
            project.run(task)
        assert "".join(map(project.run, use.splitlines())).count(" voter ") == 3
        if edition is CURRENT:
            trusted = ssl.create_default_context(cafile=tmp_path / "volumes/secrets/ca.pem")
            url = f"https://{project.addresses['m2:2379']}/v1/kv/greeting"
            assert httpx.get(url, verify=trusted, trust_env=False).status_code == 401
    with project.up():
        project.wait_for_state("Participating")
        assert project.run("docker compose exec m3 oarlock get greeting").strip() == "hello"
        project.kill("m1")
        assert not project.is_healthy("m1")
        wait_until(lambda: project.is_healthy("m3"), "two of three members are a quorum")
        project.kill("m2")
        assert not project.is_healthy("m3")
    for name in MEMBERS:
        shutil.rmtree(tmp_path / "volumes" / name)
    with project.up():
        project.wait_for_state("Idle")
        assert not any(map(project.is_healthy, MEMBERS))


class Docker:
    """Performs the commands of `make dashboard`. It only records the start of Prometheus and Grafana."""

    def __init__(self, project: Project) -> None:
        self.project, self.running = project, contextlib.ExitStack()
        self.started: list[str] = []

    def run(self, *command: str, **_: object) -> str:
        match " ".join(command).removeprefix(" ".join(dashboard.COMPOSE)).split():
            case ["docker", "volume", "ls", "--quiet"]:
                return "\n".join(["other_m1", *(f"oarlock_{one.name}" for one in self.project.root.glob("volumes/*"))])
            case ["up", "--detach", *names]:
                self.started += names
                if names == MEMBERS:
                    self.running.close()
                    self.running.enter_context(self.project.up())
            case ["run", "--rm", name]:
                self.started.append(name)
                self.project.run(f"docker compose run --rm {name}")
            case ["port", name, port]:
                assert any(mapping.endswith(f":{port}") for mapping in SERVICES[name]["ports"])
                return self.project.addresses[f"{name}:{port}"] if name in MEMBERS else name
            case other:
                assert other[:2] == ["docker", "build"] or other == ["docker", "compose", "version"]
        return ""


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Docker]:
    docker, get = Docker(Project(tmp_path)), dashboard.get
    monkeypatch.setattr(commands, "require", lambda *_: None)
    monkeypatch.setattr(commands, "run", docker.run)
    monkeypatch.setattr(dashboard, "MARKER", tmp_path / ".created")
    monkeypatch.setattr(dashboard, "MOUNTED", [])  # The tests must also pass in a private checkout.
    monkeypatch.setattr(
        dashboard, "get", lambda address, path: (200, "") if address in SERVICES else get(address, path)
    )
    with docker.running:
        yield docker


@pytest.mark.slow
def test_make_dashboard_creates_a_cluster_only_at_the_first_start(docker: Docker, tmp_path: Path) -> None:
    dashboard.main()
    assert docker.started == ["certificates", *MEMBERS, "bootstrap", "credentials", "prometheus", "grafana"]
    docker.project.run("docker compose exec m1 oarlock put greeting hello")
    dashboard.main()
    assert docker.project.run("docker compose exec m3 oarlock get greeting").strip() == "hello"
    for lost, message in (("volumes/m1", r"Only some members are empty \(m1\)"), ("volumes", "All members are empty")):
        docker.running.close()
        shutil.rmtree(tmp_path / lost)
        with pytest.raises(SystemExit, match=message):
            dashboard.main()
    assert docker.started.count("bootstrap") == 1


def test_make_dashboard_leaves_the_volumes_of_another_checkout_alone(docker: Docker, tmp_path: Path) -> None:
    (tmp_path / "volumes/m2").mkdir(parents=True)
    with pytest.raises(SystemExit, match="volumes of an earlier cluster"):
        dashboard.main()
    assert (docker.started, dashboard.MARKER.exists()) == ([], False)


def test_make_dashboard_rejects_files_that_the_containers_cannot_read(docker: Docker, tmp_path: Path) -> None:
    dashboard.MOUNTED.append(directory := tmp_path / "grafana")
    directory.mkdir()
    directory.chmod(0o755)
    assert dashboard.is_world_readable(directory)
    (directory / "oarlock.yaml").touch(0o600)
    with pytest.raises(SystemExit, match=r"chmod -R o\+rX"):
        dashboard.main()
    assert (docker.started, dashboard.MARKER.exists()) == ([], False)


def test_make_dashboard_fails_if_a_service_does_not_respond(docker: Docker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard, "WAIT_SECONDS", 0)
    with pytest.raises(SystemExit, match=r"(?s)m1 is not ready.*refused.*docker compose logs m1"):
        dashboard.wait_for_members({"m1": docker.project.addresses["m1:2381"]})
