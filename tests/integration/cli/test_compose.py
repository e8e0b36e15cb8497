"""Runs the commands of examples/compose/compose.yaml and its guide as plain processes, without Docker.

Loopback ports replace the containers' addresses, and directories replace their volumes and secrets.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
import yaml
from tests.support import fork_server, manual
from tests.support.process_cluster import free_ports
from tests.support.waiting import wait_until

from oarlock.version import __version__

ROOT = manual.DOCS.parent
COMPOSE = yaml.safe_load((ROOT / "examples/compose/compose.yaml").read_text())
SERVICES = COMPOSE["services"]
GUIDE = manual.sections(manual.page("run/hosts.md"))["Run with Docker Compose"]
BUILD, TOKEN, START, USE = manual.code_blocks(GUIDE, "sh")


class Project:
    def __init__(self, root: Path) -> None:
        self.root = root
        ports = iter(free_ports(3 * len(SERVICES)))
        self._addresses = {
            f"{name}:{port}": f"127.0.0.1:{next(ports)}" for name in SERVICES for port in (2379, 2380, 2381)
        }

    def _localize(self, name: str, text: str) -> str:
        text = re.sub(r"(\w*)(:23\d\d)", lambda found: self._addresses[(found[1] or name) + found[2]], text)
        for volume, path in (mount.split(":") for mount in SERVICES[name].get("volumes", ())):
            assert volume in COMPOSE["volumes"]
            text = text.replace(path, str(self.root / "volumes" / volume))
        for secret in SERVICES[name]["secrets"]:
            text = text.replace(f"/run/secrets/{secret}", str(self.root / COMPOSE["secrets"][secret]["file"]))
        assert not text.startswith("/") or text.startswith(str(self.root)), f"nothing is mounted at {text}"
        return text

    def _arguments(self, name: str) -> list[str]:
        return [self._localize(name, word) for word in shlex.split(SERVICES[name]["command"])]

    def _environment(self, name: str) -> dict[str, str]:
        return {key: self._localize(name, value) for key, value in SERVICES[name]["environment"].items()}

    @contextlib.contextmanager
    def up(self) -> Iterator[None]:
        """Starts every service that has no profile. Like Compose, it does not wait for them."""
        with contextlib.ExitStack() as stack, open(os.devnull) as nothing, (self.root / "log").open("a") as log:
            for name in (name for name, service in SERVICES.items() if "profiles" not in service):
                process = fork_server.Forked(self._arguments(name), (nothing, log, log), self._environment(name))
                stack.callback(process.wait)
                stack.callback(process.kill)
            yield

    def run(self, line: str) -> str:
        match shlex.split(line):
            case ["docker", "compose", "run", "--rm", name]:
                done = fork_server.run(*self._arguments(name), env=self._environment(name))
            case ["docker", "compose", "exec", name, "oarlock", *arguments]:
                defaults = {"OARLOCK_ENDPOINTS": "http://:2379", "OARLOCK_PEERS": "http://:2380"}
                environment = {key: self._localize(name, url) for key, url in defaults.items()}
                done = fork_server.run(*arguments, env=environment | self._environment(name))
            case _:
                pytest.fail(f"the test does not know the command {line}")
        assert done.returncode == 0, done.stderr + (self.root / "log").read_text()
        return done.stdout

    def wait_for_state(self, state: str) -> None:
        for name in COMPOSE["volumes"]:
            url = self._localize(name, "http://:2381/healthz/ready")
            wait_until(
                lambda url=url: state in httpx.get(url, trust_env=False).text,
                f"{name} is not {state}",
                seconds=60,
                ignore=(httpx.HTTPError,),
            )


def test_services_use_the_local_image_and_none_starts_the_bootstrap() -> None:
    image = f"localhost/oarlock/node:{__version__}"
    assert {(service["image"], service["pull_policy"]) for service in SERVICES.values()} == {(image, "never")}
    assert f"--target node -t {image} ." in BUILD
    assert [name for name, service in SERVICES.items() if "profiles" in service] == ["bootstrap"]
    assert not any("depends_on" in service for service in SERVICES.values())
    assert "restart" not in SERVICES["bootstrap"]
    directory = SERVICES["m1"]["environment"]["OARLOCK_DATA_DIR"]
    assert f"install -d -o 65532 -g 65532 {directory}\n" in (ROOT / "Dockerfile").read_text()


@pytest.mark.slow
def test_cluster_is_formed_once_and_is_not_replaced_after_it_has_lost_its_volumes(tmp_path: Path) -> None:
    project, (up, bootstrap) = Project(tmp_path), START.splitlines()
    subprocess.run(["bash", "-ec", TOKEN], cwd=tmp_path, check=True)
    assert up == "docker compose up --detach"
    with project.up():
        project.run(bootstrap)
        assert "".join(map(project.run, USE.splitlines())).count(" voter ") == 3
    with project.up():
        project.wait_for_state("Participating")
        assert project.run("docker compose exec m3 oarlock get greeting").strip() == "hello"
    shutil.rmtree(tmp_path / "volumes")
    with project.up():
        project.wait_for_state("Idle")
