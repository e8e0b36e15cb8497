#!/usr/bin/env python3
"""A real S3 server for tests: versitygw, built from Go modules, which keeps its objects as files.

    server.py            builds it

It listens on a loopback address alone. It is kept in ~/.cache/oarlock by content.
"""

import base64
import contextlib
import hashlib
import json
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT)]

from tools.cache import CACHE  # noqa: E402
from tools.programs import go_build  # noqa: E402

SOURCES = Path(__file__).parent
PACKAGE = "github.com/versity/versitygw/cmd/versitygw"


def program() -> Path:
    """Raises CalledProcessError when it cannot be built."""
    key = go_build.source_key([SOURCES / "go.mod", SOURCES / "go.sum"])
    return go_build.build(CACHE / f"s3-{key}", SOURCES, {"versitygw": PACKAGE}) / "versitygw"


@dataclass(frozen=True)
class Server:
    url: str
    objects: Path  # of a bucket, below its name
    environment: dict[str, str]  # the credentials

    def request(self, method: str, path: str, body: str = "", **headers: str) -> str:
        """Sends a request as the administrator, signed by curl, and returns the body of the response."""
        digest = base64.b64encode(hashlib.md5(body.encode()).digest()).decode()
        headers |= {"content-md5": digest, "x-amz-content-sha256": hashlib.sha256(body.encode()).hexdigest()}
        command = ["curl", "-sS", "--fail-with-body", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"]
        command += ["--user", ":".join(self.environment.values()), "-X", method, "--data-binary", body]
        command += [f"-H{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        done = subprocess.run([*command, self.url + path], capture_output=True, text=True, timeout=30)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def create_locked_bucket(self, name: str) -> None:
        """Creates a bucket in which Object Lock protects every version for a day."""
        self.request("PUT", f"/{name}", x_amz_bucket_object_lock_enabled="true")
        rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
        lock = f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"
        self.request("PUT", f"/{name}?object-lock=", f"<ObjectLockConfiguration>{lock}</ObjectLockConfiguration>")

    def user(self, name: str, bucket: str, *actions: str) -> dict[str, str]:
        """Creates the only user of the bucket, permitted these actions, and returns its credentials."""
        account = f"<Account><Access>{name}</Access><Secret>not-a-secret</Secret><Role>user</Role></Account>"
        self.request("PATCH", "/create-user", account)
        resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
        allowed = {"Effect": "Allow", "Principal": {"AWS": [name]}, "Action": actions, "Resource": resources}
        self.request("PUT", f"/{bucket}?policy=", json.dumps({"Version": "2012-10-17", "Statement": [allowed]}))
        return {"AWS_ACCESS_KEY_ID": name, "AWS_SECRET_ACCESS_KEY": "not-a-secret"}


@contextlib.contextmanager
def serving(root: Path, port: int, *buckets: str, host: str = "127.0.0.1") -> Iterator[Server]:
    """Until the body ends. The server supports further users, bucket policies, versions and Object Lock."""
    objects, sidecar = root / "objects", root / "sidecar"
    for directory in (objects, sidecar, root / "users", root / "versions"):
        directory.mkdir(parents=True)
    for bucket in buckets:
        (objects / bucket).mkdir(parents=True)
    keys = {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "not-a-secret"}
    command = [program(), "--port", f"{host}:{port}", "--access", keys["AWS_ACCESS_KEY_ID"]]
    command += ["--secret", keys["AWS_SECRET_ACCESS_KEY"], "--quiet", "--iam-dir", root / "users"]
    command += ["posix", "--sidecar", sidecar, "--versioning-dir", root / "versions", objects]
    with (root / "server.log").open("wb") as log:
        process = subprocess.Popen([str(part) for part in command], stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 30
        while True:
            with contextlib.suppress(OSError), socket.create_connection((host, port), 1):
                break
            assert process.poll() is None, (root / "server.log").read_text()
            assert time.monotonic() < deadline, "it does not listen"
            time.sleep(0.05)
        yield Server(f"http://{host}:{port}", objects, keys)
    finally:
        process.terminate()
        process.wait()


def buildable() -> bool:
    return shutil.which("go") is not None


if __name__ == "__main__":
    print(program())
