"""Runs Patroni with a real PostgreSQL server, as an unprivileged user on loopback.

PostgreSQL does not run as root. Its user cannot read root's cache or pytest's temporary directory, so the programs and
the data are in a temporary directory of their own.
"""

import asyncio
import contextlib
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import yaml
from tests.etcd.applications import installation
from tests.etcd.applications.processes import PATIENCE_SECONDS, Application, running, until
from tests.support.process_cluster import free_ports

SCOPE = "shop"
TTL_SECONDS = 20
DYNAMIC_SETTINGS = {"ttl": TTL_SECONDS, "loop_wait": 2, "retry_timeout": 9}
USER = pwd.getpwnam("nobody")


class PatroniHost:
    """One Patroni and its PostgreSQL. Each start of Patroni has its own log file."""

    def __init__(self, name: str, directory: Path, logs: Path, password: str) -> None:
        self.name, self._directory, self._logs, self._password = name, directory, logs, password
        self._api_port, self._port = free_ports(2)
        (self._binaries,) = directory.glob("postgresql/usr/lib/postgresql/*/bin")
        self._python, self._file = directory / "patroni/bin/python", directory / f"{name}.yml"
        self._options = {"cwd": directory, "user": USER.pw_uid, "group": USER.pw_gid, "extra_groups": []}
        self._options["env"] = {"PATH": os.defpath, "HOME": str(directory), "PGPASSWORD": password}
        self._stack, self._starts = contextlib.ExitStack(), 0
        self.patroni: Application

    def configure(self, store_section: str) -> None:
        """Writes Patroni's configuration, which includes the YAML text `store_section` unchanged."""
        api, address = f"127.0.0.1:{self._api_port}", f"127.0.0.1:{self._port}"
        users = {"superuser": "postgres", "replication": "replicator"}
        postgresql = {
            "listen": address,
            "connect_address": address,
            "bin_dir": str(self._binaries),
            "data_dir": str(self._directory / self.name),
            "pgpass": str(self._directory / f"{self.name}.pgpass"),
            "authentication": {role: {"username": name, "password": self._password} for role, name in users.items()},
            "pg_hba": [f"host {database} all 127.0.0.1/32 scram-sha-256" for database in ("all", "replication")],
            "parameters": {"unix_socket_directories": str(self._directory), "shared_buffers": "16MB", "fsync": "off"},
            "basebackup": {"checkpoint": "fast"},
        }
        settings = {
            "scope": SCOPE,
            "name": self.name,
            "log": {"level": "INFO", "loggers": {"patroni.dcs.etcd3": "DEBUG"}},
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": DYNAMIC_SETTINGS, "initdb": ["no-sync"]},
            "postgresql": postgresql,
            "watchdog": {"mode": "off"},
        }
        self._file.write_text(yaml.safe_dump(settings) + store_section)

    def start(self) -> None:
        self._starts += 1
        command, log = [self._python, "-m", "patroni", self._file], self._logs / f"{self.name}-{self._starts}"
        self.patroni = self._stack.enter_context(running(command, log, **self._options))

    def log(self) -> str:
        return self.patroni.stderr.read_text()

    async def stop(self) -> None:
        """Stops Patroni, which also stops PostgreSQL unless the cluster is paused."""
        self.patroni.process.terminate()
        assert await self.patroni.exit_code() == 0

    async def crash(self) -> None:
        """Kills Patroni, and makes PostgreSQL exit immediately and without a checkpoint."""
        self._stack.close()
        pid_file = self._directory / self.name / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(abs(int(pid_file.read_text().split()[0])), signal.SIGQUIT)
            await until(f"PostgreSQL on {self.name} has exited", lambda: not pid_file.exists())

    async def status(self) -> dict[str, Any]:
        """Returns Patroni's own report, or an empty dictionary if its API does not listen yet."""
        self.patroni.check_running()
        async with httpx.AsyncClient(trust_env=False, timeout=PATIENCE_SECONDS, verify=False) as http:
            try:
                return (await http.get(f"http://127.0.0.1:{self._api_port}/patroni")).json()
            except httpx.ConnectError:
                return {}

    async def wait_for_status(self, **expected: Any) -> None:
        async def reached() -> bool:
            status = await self.status()
            return all(status.get(name) == value for name, value in expected.items())

        await until(f"{self.name} reports {expected}", reached)

    async def sql(self, statement: str) -> str:
        address = f"postgresql://postgres@127.0.0.1:{self._port}/postgres"
        return await self._run(self._binaries / "psql", "--no-psqlrc", "-Atq", address, "--command", statement)

    async def patronictl(self, *arguments: str) -> str:
        return await self._run(self._python, "-c", "from patroni.ctl import ctl; ctl()", "-c", self._file, *arguments)

    async def _run(self, *command: str | Path) -> str:
        done = await asyncio.to_thread(
            subprocess.run, command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, **self._options
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()


@contextlib.asynccontextmanager
async def two_hosts(logs: Path, ca_file: Path) -> AsyncIterator[tuple[PatroniHost, PatroniHost]]:
    """Prepares two hosts without starting them. Their working directory has a copy of `ca_file`."""
    async with contextlib.AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-patroni-")))
        shutil.copytree(installation.patroni(), directory / "patroni", symlinks=True)
        shutil.copytree(installation.postgresql(), directory / "postgresql", symlinks=True)
        shutil.copy(ca_file, directory)
        os.chown(directory, USER.pw_uid, USER.pw_gid)
        password = secrets.token_hex(16)
        hosts = PatroniHost("first", directory, logs, password), PatroniHost("second", directory, logs, password)
        for host in hosts:
            stack.push_async_callback(host.crash)
        yield hosts
