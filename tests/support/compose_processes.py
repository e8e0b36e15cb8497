"""Runs the commands of examples/compose/compose.yaml and its guide as plain processes, without Docker.

Loopback ports replace the containers' addresses, and directories replace their volumes and secrets.
"""

import contextlib
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml
from tests.support import fork_server, manual
from tests.support.process_cluster import free_ports
from tests.support.waiting import wait_until


def compose_file(edition: manual.Edition) -> dict[str, Any]:
    return yaml.safe_load((edition.root / "examples/compose/compose.yaml").read_text())


def guide(edition: manual.Edition) -> list[str]:
    return manual.code_blocks(manual.sections(edition.page("run/hosts.md"))["Run with Docker Compose"], "sh")


ROOT = manual.DOCS.parent
SERVICES = compose_file(manual.CURRENT)["services"]
MEMBERS = [name for name, service in SERVICES.items() if "profiles" not in service]
BUILD, CERTIFICATES, _, _ = guide(manual.CURRENT)


class Project:
    def __init__(self, root: Path, edition: manual.Edition = manual.CURRENT) -> None:
        self.root = root
        self._file = compose_file(edition)
        self._services = self._file["services"]
        self._processes: dict[str, fork_server.Forked] = {}
        ports = iter(free_ports(3 * len(MEMBERS)))
        self.addresses = {
            f"{name}:{port}": f"127.0.0.1:{next(ports)}" for name in MEMBERS for port in (2379, 2380, 2381)
        }

    def _localize(self, name: str, text: str) -> str:
        text = re.sub(r"(\w*)(:23\d\d)", lambda found: self.addresses[(found[1] or name) + found[2]], text)
        for volume, path, *_ in (mount.split(":") for mount in self._services[name].get("volumes", ())):
            assert volume in self._file["volumes"]
            text = text.replace(path, str(self.root / "volumes" / volume))
        for secret in self._services[name].get("secrets", ()):
            text = text.replace(f"/run/secrets/{secret}", str(self.root / self._file["secrets"][secret]["file"]))
        assert not text.startswith("/") or text.startswith(str(self.root)), f"nothing is mounted at {text}"
        return text

    def _arguments(self, name: str) -> list[str]:
        return [self._localize(name, word) for word in shlex.split(self._services[name]["command"])]

    def _environment(self, name: str) -> dict[str, str]:
        return {key: self._localize(name, value) for key, value in self._services[name]["environment"].items()}

    @contextlib.contextmanager
    def up(self) -> Iterator[None]:
        """Starts every service that has no profile. Like Compose, it does not wait for them."""
        with contextlib.ExitStack() as stack, open(os.devnull) as nothing, (self.root / "log").open("a") as log:
            for name in MEMBERS:
                process = fork_server.Forked(self._arguments(name), (nothing, log, log), self._environment(name))
                stack.callback(process.wait)
                stack.callback(process.kill)
                self._processes[name] = process
            yield

    def kill(self, name: str) -> None:
        self._processes[name].kill()
        self._processes[name].wait()

    def is_healthy(self, name: str) -> bool:
        """Runs the service's health check once."""
        form, program, options, script = self._services[name]["healthcheck"]["test"]
        assert (form, program) == ("CMD", "python")
        script = self._localize(name, script.replace("127.0.0.1", name))
        return subprocess.run([sys.executable, options, script], timeout=60).returncode == 0

    def run(self, line: str) -> str:
        match shlex.split(line):
            case ["docker", "compose", "run", "--rm", name] if "entrypoint" in self._services[name]:
                return self._run_script(name)
            case ["docker", "compose", "run", "--rm", name]:
                done = fork_server.run(*self._arguments(name), env=self._environment(name))
            case ["docker", "compose", "exec", name, "oarlock", *arguments]:
                defaults = {"OARLOCK_ENDPOINTS": "http://:2379", "OARLOCK_PEERS": "http://:2380"}
                if "OARLOCK_CREDENTIALS" in self._environment(name):
                    del defaults["OARLOCK_ENDPOINTS"]
                environment = {key: self._localize(name, url) for key, url in defaults.items()}
                done = fork_server.run(*arguments, env=environment | self._environment(name))
            case _:
                pytest.fail(f"the test does not know the command {line}")
        assert done.returncode == 0, done.stderr + (self.root / "log").read_text()
        return done.stdout

    def _run_script(self, name: str) -> str:
        service = self._services[name]
        for mount in service["volumes"]:
            (self.root / "volumes" / mount.partition(":")[0]).mkdir(parents=True, exist_ok=True)
        command = [*service["entrypoint"], *(self._localize(name, word) for word in service["command"])]
        path = f"{Path(sys.executable).parent}:{os.defpath}"
        return subprocess.check_output(command, env={**os.environ, "PATH": path, **self._environment(name)}, text=True)

    def wait_for_state(self, state: str) -> None:
        for name in MEMBERS:
            url = self._localize(name, "http://:2381/healthz/ready")
            wait_until(
                lambda url=url: state in httpx.get(url, trust_env=False).text,
                f"{name} is not {state}",
                seconds=60,
                ignore=(httpx.HTTPError,),
            )
