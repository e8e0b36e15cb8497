"""Implements `oarlock dev`, which runs a cluster on the loopback interface from one terminal.

The members are real processes with real data directories. They are set up with the same commands and API calls that an
administrator would use, so the cluster behaves as it does in production. The members always exit when this command
exits, even if the command is killed.
"""

from __future__ import annotations

import contextlib
import inspect
import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import httpx
import typer

from oarlock.admin.client import AdminClient, http_client
from oarlock.admin.membership_edits import adding, member_of, moving
from oarlock.cli.commands import dev_hints
from oarlock.cli.output import USAGE, CommandError, fail, print_note
from oarlock.cli.process.machine_loader import load
from oarlock.cli.process.parent_death import Children
from oarlock.cli.process.token_reload import read_token
from oarlock.errors import CallError
from oarlock.stdio import printable
from oarlock.tls import CA_VARIABLE, Mode, TlsFiles
from oarlock.wire.admin_models import BootstrapResponse, State, StatusResponse

if TYPE_CHECKING:
    from oarlock.typed import Machine

HOST = "127.0.0.1"
PORTS_APART = 10
START_SECONDS = 60.0
RESTART_SECONDS = 5.0
STOP_SECONDS = 20.0
LOOK_SECONDS = 0.25


@dataclass(slots=True)
class MemberProcess:
    """The ports and files of one member, and its process while it is running."""

    name: str
    client_port: int
    data_dir: Path
    log_file: Path
    child: subprocess.Popen[bytes] | None = None
    restart_at: float = 0.0
    answered: bool = False
    seen: dict[str, Any] = field(default_factory=dict)
    tls: TlsFiles | None = None

    @property
    def client_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{HOST}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{HOST}:{self.client_port + 1}"

    def start(self, children: Children, token_file: Path, machine: str | None) -> None:
        ports = [f"{HOST}:{self.client_port + offset}" for offset in range(3)]
        command = [sys.executable, "-m", "oarlock.cli", "serve", "--name", self.name, "--data-dir", str(self.data_dir)]
        command += ["--cluster-token-file", str(token_file), "--log-format", "json"]
        command += ["--listen-client", ports[0], "--listen-peer", ports[1], "--listen-ops", ports[2]]
        command += ["--machine", machine] if machine is not None else []
        if self.tls is not None:
            command += ["--tls-cert", str(self.tls.certificate), "--tls-key", str(self.tls.key)]
            command += ["--tls-ca", str(self.tls.authority), "--peer-url", self.peer_url]
            command += ["--tls-peer", Mode.PERMISSIVE]  # A cluster that was created without TLS keeps working.
        with self.log_file.open("ab") as log:
            self.child = children.start(command, log)


def dev(
    members: Annotated[int, typer.Option("--members", "-m", min=1, max=9, help="Number of members to run.")] = 3,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            "-d",
            help="Directory for data and logs. Start with the same directory again to resume the cluster.",
            show_default="a temporary directory",
        ),
    ] = None,
    port: Annotated[
        int,
        typer.Option(
            "--port",
            "-P",
            min=1,
            max=65_000,
            help="Client port of the first member. Its peer port and metrics port are the next two port numbers. Each"
            " further member adds 10 to these numbers.",
        ),
    ] = 2379,
    machine: Annotated[
        str | None,
        typer.Option(
            envvar="OARLOCK_MACHINE",
            help="Run your own state machine, given as MODULE:CLASS or FILE.py:CLASS.",
            show_default="the key-value store",
        ),
    ] = None,
    reload: Annotated[
        bool, typer.Option("--reload", help="Restart the members when the source file of --machine changes.")
    ] = False,
    tls: Annotated[bool, typer.Option("--tls", help="Enable TLS with automatically generated certificates.")] = False,
) -> None:
    """Run a local development cluster and show its state until you press Ctrl-C.

    Examples:

      oarlock dev

      oarlock dev --members 5 --dir ./data

      oarlock dev --tls

      oarlock dev --machine bank.py:Bank --reload
    """
    try:
        if reload and machine is None:
            raise CommandError("--reload works only with your own state machine: add --machine", USAGE)
        runs = load(machine) if machine is not None else None
        with _home(directory) as home:
            _Cluster(home, members, port, machine, runs, reload, _certificates(home) if tls else None).run()
    except CallError as e:
        fail(e)
    except OSError as e:
        fail(CommandError(f"the cluster cannot run: {e}", reason="file_error"))


@contextlib.contextmanager
def _home(directory: Path | None) -> Iterator[Path]:
    if directory is None:
        home = Path(tempfile.mkdtemp(prefix="oarlock-dev-"))
        try:
            yield home
        finally:
            shutil.rmtree(home, ignore_errors=True)
        return
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as e:
        raise CommandError(f"the directory {directory} cannot be created: {e.strerror}") from None
    yield directory.resolve()


def _certificates(home: Path) -> TlsFiles:
    """Returns the certificates from a previous run, or generates new ones. This process also trusts their CA."""
    place = home / "tls"
    files = TlsFiles(place / "members.pem", place / "members.key", place / "ca.pem")
    if not all(file.exists() for file in files):
        from oarlock.cli.commands.dev_ca import DevCa

        place.mkdir(mode=0o700, exist_ok=True)
        files = DevCa(place, datetime.now(UTC)).issue("members", [HOST, "localhost"])
    os.environ[CA_VARIABLE] = str(files.authority)
    return files


def _token_file(home: Path) -> Path:
    path = home / "token"
    if not path.exists():
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "w") as out:
            out.write(secrets.token_hex(16) + "\n")
    return path


class _Cluster:
    def __init__(
        self,
        home: Path,
        count: int,
        port: int,
        machine: str | None,
        runs: type[Machine] | None,
        reload: bool,
        tls: TlsFiles | None,
    ) -> None:
        kept = sorted(p.name for p in home.glob("m[1-9]") if p.is_dir())
        if len(kept) > count:
            raise CommandError(
                f"{home} contains the data of {len(kept)} members: use --members {len(kept)}, or a different --dir",
                USAGE,
            )
        if port + PORTS_APART * (count - 1) + 2 > 65_535:
            raise CommandError(f"--port {port} is too high for {count} members: choose a lower port", USAGE)
        self._home, self._machine, self._runs = home, machine, runs
        self._source = Path(inspect.getfile(runs)) if runs is not None and reload else None
        self._source_time = _changed_at(self._source)
        self._token_file = _token_file(home)
        self._children = Children()
        self._processes = [
            MemberProcess(f"m{i + 1}", port + PORTS_APART * i, home / f"m{i + 1}", home / f"m{i + 1}.log", tls=tls)
            for i in range(count)
        ]
        self._client = http_client(read_token(self._token_file), timeout_seconds=1.0)
        self._leader: tuple[str | None, int] = (None, -1)
        self._ends = 0  # The total number of times that a member process has exited.
        self._stop = False

    def run(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._on_signal)
        try:
            for process in self._processes:
                process.start(self._children, self._token_file, self._machine)
            self._form()
            self._introduce()
            while not self._stop:
                self._look()
                self._reload()
                time.sleep(LOOK_SECONDS)
        except KeyboardInterrupt:
            pass
        finally:
            self._end()

    def _on_signal(self, number: int, frame: object) -> None:
        """The first signal starts the shutdown. Later signals are ignored, so that the members can stop cleanly."""
        if not self._stop:
            self._stop = True
            raise KeyboardInterrupt

    # -- forming the cluster ----------------------------------------------------------------------------------------

    def _form(self) -> None:
        """Forms a cluster from all members.

        If a member exits in the meantime, it is restarted and the steps are repeated. Each step is idempotent.
        """
        client = http_client(read_token(self._token_file), timeout_seconds=10.0)
        while True:
            ends = self._ends
            admin = AdminClient(
                [p.peer_url for p in self._processes],
                client,
                START_SECONDS,
                on_pause=self._keep_all_running,
                on_waiting=print_note,
            )
            statuses = [self._wait_for(admin, process) for process in self._processes]
            try:
                self._join(admin, statuses)
                return
            except CallError:
                time.sleep(LOOK_SECONDS)  # An exiting member closes its ports shortly before its process ends.
                self._keep_all_running()
                if self._ends == ends:
                    raise

    def _join(self, admin: AdminClient, statuses: list[StatusResponse]) -> None:
        """Bootstraps the first member if all members are Idle. Then adds the members that are still Idle."""
        newcomers = [s for s in statuses if s.state is State.IDLE]
        if len(newcomers) == len(statuses):
            body = {"request_id": secrets.token_hex(8), "cluster_id": "dev", "min_voters": len(statuses)}
            admin.post(self._processes[0].peer_url, "/admin/bootstrap", body, BootstrapResponse, what="the bootstrap")
            newcomers = newcomers[1:]
        if newcomers:
            admin.change(adding([member_of(s, promote=True) for s in newcomers]))
        wanted = {s.node_id for s in statuses}
        admin.wait_until(lambda now: wanted <= {m.id for m in now.voters}, "the promotion of all members")
        for status in statuses:  # The members' URLs may have changed since the previous run.
            admin.change(moving(member_of(status, promote=True)))

    def _wait_for(self, admin: AdminClient, process: MemberProcess) -> StatusResponse:
        """Waits until the member has replayed its log, and returns its status. A failed first start is not retried."""
        while time.monotonic() < admin.deadline:
            code = process.child.poll() if process.child is not None else None
            if code is not None and code >= 0 and not process.answered:
                said = _last_line(process.log_file)
                remedy = "; use --port to choose different ports" if "Address already in use" in said else ""
                raise CommandError(f"{process.name} exited during startup: {said}{remedy}")
            self._keep_running(process)
            status = admin.try_status(process.peer_url)
            if status is not None and status.state is not State.REPLAYING:
                if status.name != process.name:
                    raise CommandError(
                        f"port {process.client_port + 1} is in use by a different member, {status.node_id}"
                    )
                process.answered = True
                return status
            time.sleep(0.1)
        raise CommandError(f"{process.name} did not start in time: {_last_line(process.log_file)}")

    # -- monitoring -------------------------------------------------------------------------------------------------

    def _introduce(self) -> None:
        first, last = self._processes[0], self._processes[-1]
        typer.echo("")
        for p in self._processes:
            pid = p.child.pid if p.child is not None else 0
            others = f"peers :{p.client_port + 1}  metrics :{p.client_port + 2}"
            typer.echo(f"  {p.name}  pid {pid:<8} clients {p.client_url}  {others}")
        typer.echo(f"  data and logs in {self._home}")
        typer.echo("")
        typer.echo("Try:")
        if first.tls is not None:
            ca = shlex.quote(str(first.tls.authority))
            typer.echo(f"  export CURL_CA_BUNDLE={ca} OARLOCK_CA_FILE={ca} OARLOCK_ENDPOINTS={first.client_url}")
        urls = first.client_url, last.client_url
        for line in dev_hints.store_hints(*urls) if self._runs is None else dev_hints.machine_hints(*urls, self._runs):
            typer.echo(f"  {line}")
        typer.echo(f"  curl {first.client_url}/v1/cluster          # or {first.client_url}/docs in a browser")
        program = "oarlock" if shutil.which("oarlock") else Path(sys.executable).with_name("oarlock")
        enable = [str(program), "auth", "enable", "--token-file", str(self._token_file), "--peer", first.peer_url]
        typer.echo(f"  {shlex.join(enable)}   # require client tokens")
        typer.echo("  kill -9 PID                                  # kill the leader to see an election here")
        if first is not last:
            typer.echo("  #   then write through the URL of a member that is still running")
        typer.echo("")
        typer.echo("Elections are shown below. Press Ctrl-C to stop the cluster.")

    def _look(self) -> None:
        best: tuple[str | None, int] | None = None
        for process in self._processes:
            self._keep_running(process)
            status = self._ask(process)
            if status is None:
                continue
            before, process.seen = process.seen, status
            if before.get("state") not in (None, status["state"]):
                _tell(f"{process.name} is {status['state']}")
            if best is None or status["term"] > best[1] or (status["term"] == best[1] and status["leader"]):
                best = (status["leader"], status["term"])
        if best is not None and best != self._leader and (best[0] or self._leader[0]):
            self._leader = best
            leader, term = best
            _tell(
                f"term {term}: {self._shown(leader)} is the leader"
                if leader
                else f"term {term}: no leader, election in progress"
            )

    def _shown(self, leader: str) -> str:
        """Returns the leader's name with its PID, so that the user can kill it to see an election."""
        name = leader.rpartition("-")[0]
        pids = [p.child.pid for p in self._processes if p.name == name and p.child is not None]
        return f"{name} (pid {pids[0]})" if pids else name

    def _ask(self, process: MemberProcess) -> dict[str, Any] | None:
        try:
            response = self._client.get(f"{process.peer_url}/admin/status")
            answer: dict[str, Any] = response.json()
        except (httpx.HTTPError, ValueError):
            return None
        return answer if response.status_code == 200 else None

    def _keep_all_running(self) -> None:
        for process in self._processes:
            self._keep_running(process)

    def _keep_running(self, process: MemberProcess) -> None:
        """Restarts a member that has exited. The delay lets the user observe both the failure and the recovery."""
        now = time.monotonic()
        if process.child is not None:
            code = process.child.poll()
            if code is None:
                return
            self._ends += 1
            process.child, process.restart_at, process.seen = None, now + RESTART_SECONDS, {}
            how = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
            _tell(f"{process.name} {how}; restarting it in {RESTART_SECONDS:g} s (log: {process.log_file})")
        elif now >= process.restart_at:
            process.start(self._children, self._token_file, self._machine)
            assert process.child is not None, "just started"
            _tell(f"{process.name} restarted with pid {process.child.pid}")

    def _reload(self) -> None:
        """Restarts the members if the source file has changed. They restart one at a time to keep the quorum."""
        changed = _changed_at(self._source)
        if changed == self._source_time:
            return
        self._source_time = changed
        _tell(f"{self._source} has changed")
        for process in self._processes:
            if process.child is not None:
                process.child.terminate()
                process.child.wait(STOP_SECONDS)
            process.start(self._children, self._token_file, self._machine)
            until = time.monotonic() + RESTART_SECONDS
            while time.monotonic() < until and (self._ask(process) or {}).get("state") != State.PARTICIPATING:
                time.sleep(0.1)
            _tell(f"{process.name} restarted with the new code")

    def _end(self) -> None:
        """Sends SIGTERM to all members, and then SIGKILL to those that do not exit in time."""
        self._stop = True
        running = [p.child for p in self._processes if p.child is not None and p.child.poll() is None]
        if running:
            typer.echo("stopping")
        for child in running:
            child.terminate()
        deadline = time.monotonic() + STOP_SECONDS
        for child in running:
            try:
                child.wait(max(0.1, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()


def _changed_at(path: Path | None) -> float:
    try:
        return path.stat().st_mtime if path is not None else 0.0
    except OSError:  # An editor may be replacing the file.
        return 0.0


def _tell(text: str) -> None:
    typer.echo(f"{datetime.now().astimezone():%H:%M:%S}  {printable(text)}")


def _last_line(path: Path) -> str:
    try:
        lines = path.read_text("utf-8", "replace").splitlines()
    except OSError:
        lines = []
    return lines[-1] if lines else f"see {path}"
