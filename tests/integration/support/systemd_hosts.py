"""Simulates hosts with systemd, so that a test can run the commands of docs/run/hosts.md without root.

Host N has the loopback address 127.0.0.N, and a directory that is both its file system and its login directory. `ssh`
and `scp` act on that directory. No user is created, and no file changes its owner. A service is a plain process with
the command and the variables of the installed unit, whose other settings are ignored.
"""

import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import httpx
from tests.support.process_cluster import OARLOCK
from tests.support.waiting import wait_until

# The workstation's shell needs these functions. They expect the hosts' directories in `$HOME/hosts`.
REMOTE_COMMANDS = """
ssh() { mkdir -p "$HOME/hosts/$1" && (cd "$HOME/hosts/$1" && "${@:2}"); }
scp() { local target=${!#}; cp "${@:1:$#-1}" "$HOME/hosts/${target/://}"; }
"""
ROOT_COMMANDS = """
useradd() { user=${!#}; }
install() { if [ "$1" = -o ]; then test "$2" = "$user"; shift 2; fi; command install "$@"; }
systemctl() { echo "$*"; }
"""


class Host:
    def __init__(self, home: Path, number: int, environment: Mapping[str, str]) -> None:
        self._name, self._address = f"m{number}", f"127.0.0.{number}"
        self._root = home / "hosts" / self._address
        self._environment = environment
        self._process: subprocess.Popen[bytes] | None = None

    def set_up(self, commands: str) -> None:
        """Runs the commands that root runs on the first host, with this host's name and address, and starts it."""
        first_line, rest = commands.split("\n", 1)
        assert first_line == "name=m1 address=127.0.0.1"
        (self._root / "etc/systemd/system").mkdir(parents=True)
        script = f"{ROOT_COMMANDS}name={self._name} address={self._address}\n{self._localize(rest)}"
        calls = subprocess.check_output(["bash", "-ec", script], cwd=self._root, env=self._environment, text=True)
        assert calls.splitlines() == ["daemon-reload", "enable --now oarlock"]
        self.start_empty()

    def start_empty(self) -> None:
        """Starts the service, and waits until the member reports that it has no data."""
        unit = self._localize((self._root / "etc/systemd/system/oarlock.service").read_text())
        settings = dict(re.findall(r"^(\w+)=(.*)", unit, re.MULTILINE))
        assignments = [*shlex.split(settings["Environment"]), *Path(settings["EnvironmentFile"]).read_text().split()]
        variables = dict(assignment.split("=", 1) for assignment in assignments)
        program, *arguments = shlex.split(settings["ExecStart"])
        assert program == "/opt/oarlock/bin/oarlock"
        log = self._root / "journal"
        with log.open("ab") as output:
            self._process = process = subprocess.Popen(
                [*OARLOCK, *arguments], stdout=output, stderr=output, env={**self._environment, **variables}
            )

        def is_idle() -> bool:
            assert process.poll() is None, log.read_text()
            return "Idle" in httpx.get(f"http://{variables['OARLOCK_LISTEN_OPS']}/healthz/ready", trust_env=False).text

        wait_until(is_idle, log.read_text, seconds=120, ignore=(httpx.HTTPError,))

    def destroy_member(self) -> None:
        """Kills the service, if it runs, and deletes its data directory."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        shutil.rmtree(self._root / "var", ignore_errors=True)

    def _localize(self, text: str) -> str:
        return re.sub(r"/(?:etc|var)/", lambda found: f"{self._root}{found[0]}", text)
