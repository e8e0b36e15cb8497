"""Starts, restarts and stops the member processes of a development cluster.

Data is deleted only if the cluster's directory is temporary.
"""

import math
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import httpx

from oarlock.admin_client.client import http_client
from oarlock.base.child_process import Child
from oarlock.cli.dev.terminal import show
from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.process.token_reload import read_token
from oarlock.tls import Mode, TlsFiles
from oarlock.wire.admin_models import State, StatusResponse

HOST = "127.0.0.1"
PORTS_APART = 10
START_SECONDS = 60.0
RESTART_SECONDS = 5.0
STOP_SECONDS = 20.0
POLL_SECONDS = 0.25

_GUARDIAN = "import os, signal, sys; os.read(0, 1); os.kill(int(sys.argv[1]), signal.SIGCONT)"


@dataclass(frozen=True, slots=True)
class ListenHost:
    """The IP address of the console, the client ports and the metrics ports. The peer ports always use `HOST`."""

    address: str = HOST

    @property
    def bound(self) -> str:
        """The argument for `bind`. Only the empty string accepts IPv4 as well as IPv6 on every host."""
        return "" if self.address == "::" else self.address

    @property
    def reachable(self) -> str:
        """The address for clients. For a wildcard, it is loopback, which also works through a published port."""
        return HOST if self.address in ("0.0.0.0", "::") else self.address

    @property
    def in_url(self) -> str:
        return f"[{self.reachable}]" if ":" in self.reachable else self.reachable


LOOPBACK = ListenHost()


@dataclass(slots=True, eq=False)
class MemberProcess:
    """The ports and files of one member, and its process while it is running."""

    name: str
    client_port: int
    data_dir: Path
    log_file: Path
    tls: TlsFiles | None = None
    host: ListenHost = LOOPBACK
    child: subprocess.Popen[bytes] | None = None
    restart_at: float = 0.0
    has_responded: bool = False
    last_status: StatusResponse | None = None  # The latest status whose state has been shown to the user.
    missed_checks: int = 0  # The number of consecutive status requests that got no response.
    pause: Pause | None = None
    restarting: bool = False  # True from the user's request for a restart until the new process starts.

    @property
    def paused(self) -> bool:
        return self.pause is not None

    @property
    def client_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.host.in_url}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{HOST}:{self.client_port + 1}"

    @property
    def running(self) -> bool:
        return self.child is not None and self.child.poll() is None

    def command(self, token_file: Path, machine: str | None, peers: Sequence[str]) -> list[str]:
        hosts = self.host.bound, HOST, self.host.bound
        ports = [f"{host}:{self.client_port + offset}" for offset, host in enumerate(hosts)]
        command = [sys.executable, "-m", "oarlock.cli", "serve", "--name", self.name, "--data-dir", str(self.data_dir)]
        command += ["--cluster-token-file", str(token_file), "--log-format", "json"]
        command += ["--listen-client", ports[0], "--listen-peer", ports[1], "--listen-ops", ports[2]]
        command += ["--client-url", self.client_url]
        command += ["--peers", ",".join(peers)]  # The members find each other even if --port has changed.
        command += ["--machine", machine] if machine is not None else []
        if self.tls is not None:
            command += ["--tls-cert", str(self.tls.certificate), "--tls-key", str(self.tls.key)]
            command += ["--tls-ca", str(self.tls.authority), "--peer-url", self.peer_url]
            command += ["--tls-peer", Mode.PERMISSIVE]  # A cluster that was created without TLS keeps working.
        else:
            command += ["--tls-client", Mode.OFF, "--tls-peer", Mode.OFF]  # An earlier run may have had --tls.
        return command

    def last_log_line(self) -> str:
        try:
            lines = self.log_file.read_text("utf-8", "replace").splitlines()
        except OSError:
            lines = []
        return lines[-1] if lines else f"see {self.log_file}"


def start_process(command: Sequence[str], log: BinaryIO) -> Child:
    """Starts a process that loads the user's code, and therefore gets the environment of a command that the user runs.

    The process has its own session, so Ctrl-C reaches only `oarlock dev`, which then stops its children in order.
    """
    return Child(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


class Members:
    """Manages the member processes of a development cluster. Their data and logs are in the directory `home`."""

    def __init__(
        self,
        home: Path,
        count: int,
        port: int,
        machine: str | None,
        tls: TlsFiles | None,
        *,
        temporary: bool,
        host: ListenHost = LOOPBACK,
    ) -> None:
        existing = sorted(p.name for p in home.glob("m[1-9]") if p.is_dir())
        if len(existing) > count:
            raise CommandError(
                f"{home} contains the data of {len(existing)} members: use --members {len(existing)}, or a"
                " different --dir",
                USAGE,
            )
        if port + PORTS_APART * (count - 1) + 2 > 65_535:
            raise CommandError(f"--port {port} is too high for {count} members: choose a lower port", USAGE)
        self.home, self.temporary, self.host = home, temporary, host
        self.token_file = _token_file(home)
        self.processes = [
            MemberProcess(f"m{i + 1}", port + PORTS_APART * i, home / f"m{i + 1}", home / f"m{i + 1}.log", tls, host)
            for i in range(count)
        ]
        self.exits = 0  # The total number of times that a member process has exited unexpectedly.
        self.restarts_paused = False  # True while a restarted member could not run the class that is on disk.
        self.requires_tokens = False  # True if the latest status of a serving member had authentication enabled.
        self._machine = machine
        self._client = http_client(read_token(self.token_file), timeout_seconds=1.0)

    @property
    def empty_start_advice(self) -> str:
        """The steps that give the user an empty cluster, worded to follow "To start with an empty state, ..."."""
        if self.temporary:
            return "restart `oarlock dev`"
        return f"restart `oarlock dev` with a different --dir, or stop it and delete {self.home}"

    def start(self, process: MemberProcess) -> None:
        process.restarting = False
        command = process.command(self.token_file, self._machine, [p.peer_url for p in self.processes])
        with process.log_file.open("ab") as log:
            process.child = start_process(command, log)

    def status(self, process: MemberProcess) -> StatusResponse | None:
        """Returns the member's status, or None if the member does not respond."""
        status = None if process.paused else self._request_status(process)
        process.missed_checks = process.missed_checks + 1 if status is None else 0
        if status is not None and status.state in (State.PARTICIPATING, State.LAGGING, State.ISOLATED):
            self.requires_tokens = status.access_rights
        return status

    def _request_status(self, process: MemberProcess) -> StatusResponse | None:
        try:
            response = self._client.get(f"{process.peer_url}/admin/status")
            return StatusResponse.model_validate_json(response.content) if response.status_code == 200 else None
        except httpx.HTTPError, ValueError:
            return None

    def keep_running(self, process: MemberProcess) -> None:
        """Restarts a member that has exited. The restart is delayed briefly, so that the user can see the failure."""
        now = time.monotonic()
        if process.child is not None:
            code = process.child.poll()
            if code is None:
                return
            self.resume(process)
            if process.restarting:
                process.child, process.restart_at, process.last_status = None, now, None
                return
            self.exits += 1
            process.child, process.restart_at, process.last_status = None, now + RESTART_SECONDS, None
            exit_description = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
            when = "once the class is fixed" if self.restarts_paused else f"in {RESTART_SECONDS:g} s"
            show(f"{process.name} {exit_description}; restarting it {when} (log: {process.log_file})")
        elif now >= process.restart_at and not self.restarts_paused:
            self.start(process)
            assert process.child is not None, "just started"
            show(f"{process.name} restarted with pid {process.child.pid}")

    def kill(self, process: MemberProcess) -> None:
        """Kills a running member with SIGKILL. `keep_running` does not restart it until `restart` is called."""
        assert process.child is not None, "the member is running"
        process.child.kill()
        process.child.wait()
        self.resume(process)
        process.child, process.restart_at, process.last_status, process.restarting = None, math.inf, None, False

    def pause(self, process: MemberProcess) -> None:
        assert process.child is not None, "the member is running"
        process.pause = Pause(process.child)

    def resume(self, process: MemberProcess) -> None:
        """Lets a paused member continue. Does nothing if the member is not paused."""
        if process.pause is not None:
            process.pause.end()
            process.pause = None

    def restart(self, process: MemberProcess) -> None:
        """Asks the member to stop cleanly, without waiting. `keep_running` starts it again once it has exited."""
        process.restart_at, process.restarting = 0.0, True
        if process.child is not None:
            self.resume(process)
            process.child.terminate()

    def stop(self, processes: Sequence[MemberProcess], grace_seconds: float = STOP_SECONDS) -> None:
        """Sends SIGTERM to the members, and then SIGKILL to those that do not exit in time."""
        for process in processes:
            self.resume(process)
        children = [p.child for p in processes if p.child is not None]
        for child in children:
            child.terminate()
        deadline = time.monotonic() + grace_seconds
        for child in children:
            try:
                child.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()
        for process in processes:
            process.child, process.last_status = None, None

    def discard_data(self) -> None:
        """Kills all members and deletes their data directories. The logs, the token and the certificates remain."""
        if not self.temporary:
            raise AssertionError("a directory that the user chose must never be emptied")
        self.stop(self.processes, grace_seconds=0.0)
        for process in self.processes:
            process.has_responded = False
            if process.data_dir.exists():
                shutil.rmtree(process.data_dir)


def _token_file(home: Path) -> Path:
    path = home / "token"
    if not path.exists():
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "w") as out:
            out.write(secrets.token_hex(16) + "\n")
    return path


class Pause:
    """Suspends the process `child` with SIGSTOP until `end` is called.

    You must call `end` even if the child has exited, in order to stop the helper process that this object starts.

    A member exits when it notices that `oarlock dev` is gone, but a stopped process notices nothing. Each pause
    therefore starts a small helper process, called the guardian, which reads from a pipe. When `oarlock dev` exits, the
    pipe closes, and the guardian sends SIGCONT to the member.
    """

    def __init__(self, child: subprocess.Popen[bytes]) -> None:
        self._child = child
        self._guardian = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _GUARDIAN, str(child.pid)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        child.send_signal(signal.SIGSTOP)

    def end(self) -> None:
        self._child.send_signal(signal.SIGCONT)
        self._guardian.kill()
        self._guardian.communicate()
