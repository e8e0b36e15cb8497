"""Runs the command `oarlock` with arguments, input and output as bytes, against members that a whole module shares."""

import asyncio
import contextlib
import os
import pathlib
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import IO, Any

from tests.support.fork_server import Forked
from tests.support.process_cluster import ProcessCluster, cluster

Argument = str | bytes | pathlib.Path
Result = subprocess.CompletedProcess[bytes]
DEADLINE_SECONDS = 120


@contextlib.contextmanager
def running(root: pathlib.Path, *names: str) -> Iterator[ProcessCluster]:
    """A cluster for tests without an event loop."""
    with asyncio.Runner() as runner:
        stack = contextlib.AsyncExitStack()
        try:
            yield runner.run(stack.enter_async_context(cluster(root, *names)))
        finally:
            runner.run(stack.aclose())


@dataclass(frozen=True)
class Shell:
    """Starts commands with these environment variables. Every command is checked for a traceback."""

    variables: Mapping[str, str]

    @classmethod
    def of(cls, members: ProcessCluster) -> Shell:
        return cls(
            {
                "OARLOCK_ENDPOINTS": ",".join(one.client_url for one in members.members.values()),
                "OARLOCK_PEERS": ",".join(one.peer_url for one in members.members.values()),
                "OARLOCK_TOKEN_FILE": str(members.token_file),
            }
        )

    def having(self, **variables: str) -> Shell:
        return Shell({**self.variables, **variables})

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, **self.variables}

    def start(self, *arguments: Argument, files: tuple[IO[Any], ...]) -> Forked:
        return Forked([os.fsdecode(one) for one in arguments], files, self.environment)

    def run(self, *arguments: Argument, stdin: bytes = b"", lines: int | None = None) -> Result:
        """Runs the command to its end, or until it has printed `lines` lines."""
        with contextlib.ExitStack() as stack:
            given, out, err = files = tuple(stack.enter_context(tempfile.TemporaryFile()) for _ in range(3))
            given.write(stdin)
            given.seek(0)
            process = self.start(*arguments, files=files)
            stack.callback(process.kill)
            deadline = time.monotonic() + DEADLINE_SECONDS
            while process.poll(0.05) is None and (lines is None or _content(out).count(b"\n") < lines):
                assert time.monotonic() < deadline, (arguments, _content(out), _content(err))
            result = Result(arguments, process.returncode or 0, _content(out), _content(err))
        assert b"Traceback" not in result.stderr, (arguments, result.stderr.decode(errors="replace")[-1500:])
        return result

    def output(self, *arguments: Argument, stdin: bytes = b"", lines: int | None = None) -> bytes:
        """Returns the stdout of a command that must succeed."""
        result = self.run(*arguments, stdin=stdin, lines=lines)
        assert result.returncode == 0, result
        return result.stdout


def _content(file: IO[bytes]) -> bytes:
    return os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0)
