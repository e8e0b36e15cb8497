"""Runs curl, which is an independent client for HTTP/2 with TLS."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import IO


class Curl:
    """`version` is the HTTP version, either 2 or 1.1, that every response must have."""

    def __init__(self, url: str, ca_file: Path, version: str = "2") -> None:
        self._url, self._version = url, version
        self._command = ["curl", "-qsSN", "--noproxy", "*", "--max-time", "60", "--cacert", ca_file, f"--http{version}"]

    def __call__(self, path: str, *options: str | Path, body: bytes | None = None) -> tuple[int, bytes]:
        """Returns the status and the body of the response."""
        command = [*self._command, *options, "-w", "%{stderr}%{http_version} %{http_code}", self._url + path]
        upload = [] if body is None else ["--data-binary", "@-"]
        done = subprocess.run([*command, *upload], input=body, capture_output=True)
        assert done.returncode == 0, done.stderr
        version, status = done.stderr.decode().split()
        assert version == self._version
        return int(status), done.stdout

    @contextlib.contextmanager
    def stream(self, path: str, *options: str) -> Iterator[IO[bytes]]:
        """Yields the body of the response. The client disconnects at the end of the block."""
        with subprocess.Popen([*self._command, *options, self._url + path], stdout=subprocess.PIPE) as process:
            try:
                yield process.stdout
            finally:
                process.kill()
