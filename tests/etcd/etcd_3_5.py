"""Unpacks etcd 3.5 from Debian 13 into Oarlock's cache directory. Only the long tests use it.

apt runs with its own package lists, so the packages and the package sources of the host do not change.
"""

import functools
import subprocess
import tempfile
from pathlib import Path

from tools.cache import CACHE, made_once

VERSION = "3.5.16"
SOURCE = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main"
PACKAGES = ("etcd-server", "etcd-client")


@functools.cache
def program(name: str) -> str:
    """Returns the path of `etcd`, `etcdctl` or `etcdutl`. Raises CalledProcessError."""
    directory = CACHE / f"etcd-debian-{VERSION}"
    with made_once(directory) as partial:
        if partial:
            _unpack_into(partial)
    return str(directory / "usr/bin" / name)


def _unpack_into(directory: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "sources.list").write_text(f"{SOURCE}\n")
        Path(scratch, "lists/partial").mkdir(parents=True)
        options = {
            "Dir::Etc::SourceList": f"{scratch}/sources.list",
            "Dir::Etc::SourceParts": "-",
            "Dir::State::Lists": f"{scratch}/lists",
            "Dir::State::status": "/dev/null",
            "Dir::Cache": scratch,
        }
        apt = ["apt-get", "-q", *(f"--option={name}={value}" for name, value in options.items())]
        subprocess.run([*apt, "update", "--error-on=any"], check=True)
        # The pattern accepts Debian's rebuilds of this version, because they replace the earlier builds.
        subprocess.run([*apt, "download", *(f"{name}={VERSION}-*" for name in PACKAGES)], cwd=scratch, check=True)
        for archive in Path(scratch).glob("*.deb"):
            subprocess.run(["dpkg-deb", "--extract", archive, directory], check=True)
