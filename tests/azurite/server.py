"""Runs Azurite, Microsoft's emulator of Azure Blob Storage, which keeps its blobs in memory."""

import base64
import contextlib
import hmac
import os
import shutil
import ssl
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

import httpx
import pytest
from tests.support.waiting import wait_until
from tools.programs.npm import node_modules

from oarlock.tls import TlsFiles

HERE = Path(__file__).parent
ACCOUNT, KEY = "tester", base64.b64encode(b"not a secret").decode()


@dataclass(frozen=True)
class Server:
    url: str  # includes the account

    @property
    def environment(self) -> dict[str, str]:
        return {"AZURE_STORAGE_KEY": KEY}

    def location(self, path: str) -> str:
        return f"azure://{ACCOUNT}/{path}?endpoint={self.url}"

    def destination(self, container: str, **fields: str) -> dict:
        return {"azure": {"account": ACCOUNT, "container": container, "endpoint": self.url, **fields}}


def sas_token(permissions: str, container: str = "", *, seconds: int = 3600) -> str:
    """Returns a token for one container, or for the whole account."""
    expiry, version = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + seconds)), "2022-11-02"
    if container:
        scope = {"sr": "c"}
        lines = [permissions, "", expiry, f"/blob/{ACCOUNT}/{container}", "", "", "", version, "c", *[""] * 7]
    else:
        scope = {"ss": "b", "srt": "co"}
        lines = [ACCOUNT, permissions, "b", "co", "", expiry, "", "", version, "", ""]
    signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), "\n".join(lines).encode(), "sha256"))
    return urlencode({"sv": version, "sp": permissions, "se": expiry, **scope, "sig": signature})


@contextlib.contextmanager
def serving(
    root: Path, port: int, *containers: str, host: str = "127.0.0.1", tls: TlsFiles | None = None
) -> Iterator[Server]:
    """With `tls`, the server also accepts bearer tokens. It checks their claims, but not their signatures."""
    if not shutil.which("npm"):
        pytest.skip("needs Node.js and npm, to run Azurite")
    root.mkdir(parents=True, exist_ok=True)
    command = [node_modules(HERE) / ".bin/azurite-blob", "--blobHost", host, "--blobPort", str(port)]
    command += ["--inMemoryPersistence", "--disableTelemetry"]
    command += ["--oauth", "basic", "--cert", tls.certificate, "--key", tls.key] if tls else []
    log, environment = root / "server.log", os.environ | {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, cwd=root, env=environment)
    try:
        url, token = f"{'https' if tls else 'http'}://{host}:{port}/{ACCOUNT}", sas_token("cw")
        wait_until(lambda: "successfully listens" in log.read_text() or process.poll() is not None, seconds=120)
        assert process.poll() is None, log.read_text()
        trust = ssl.create_default_context(cafile=tls and tls.authority)
        for name in containers:
            created = httpx.put(f"{url}/{name}?restype=container&{token}", verify=trust, trust_env=False, timeout=60)
            created.raise_for_status()
        yield Server(url)
    finally:
        process.kill()
        process.wait()
