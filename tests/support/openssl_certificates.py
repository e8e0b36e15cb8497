"""Makes certificates with the `openssl` command and its defaults, as users do."""

import functools
import shutil
import subprocess
from pathlib import Path

import pytest

from oarlock.tls import TlsFiles

NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
NAMES = "subjectAltName = IP:127.0.0.1, DNS:m1.example"


@functools.cache
def _is_installed() -> bool:
    """The `openssl` of macOS is LibreSSL, which has different options and defaults."""
    return bool(shutil.which("openssl")) and subprocess.check_output(["openssl", "version"]).startswith(b"OpenSSL")


def openssl(directory: Path, arguments: str) -> bytes:
    if not _is_installed():
        pytest.skip("needs OpenSSL's `openssl` command")
    done = subprocess.run(["openssl", *arguments.split()], cwd=directory, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def plain_ca(directory: Path, name: str = "ca") -> Path:
    """The CA has no key usage extension, which strict verification requires."""
    openssl(directory, f"req -x509 {NEW_KEY} -subj /CN={name} -keyout {name}.key -out {name}.pem")
    return directory / f"{name}.pem"


def signed(ca: Path, name: str, *extensions: str, key: str = NEW_KEY) -> TlsFiles:
    """Returns the files of a certificate that `ca` has signed. They are in the CA's directory."""
    directory = ca.parent
    openssl(directory, f"req {key} -subj /CN={name} -keyout {name}.key -out {name}.csr")
    (directory / f"{name}.ext").write_text("\n".join(extensions))
    options = f"-CA {ca.name} -CAkey {ca.stem}.key -CAcreateserial" + (f" -extfile {name}.ext" if extensions else "")
    openssl(directory, f"x509 -req -in {name}.csr {options} -out {name}.pem")
    return TlsFiles(directory / f"{name}.pem", directory / f"{name}.key", ca)
