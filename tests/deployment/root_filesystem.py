"""Builds and caches the sandbox's Debian root and Python packages. Only this module needs the network."""

import hashlib
import subprocess
from pathlib import Path

from tools.cache import CACHE, made_once
from tools.images import build

LOCKS = ("requirements/operator.txt", "requirements/build.txt")
SETUP = r"""
mount -t proc proc /proc
printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d  # The installation must not start any service.
chmod +x /usr/sbin/policy-rc.d
apt-get update -q
DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
  docker.io docker-cli docker-buildx docker-compose iptables tini systemd-sysv systemd-container dbus \
  openssh-server openssl curl iproute2 procps make sudo
apt-get clean
systemctl disable docker.service docker.socket containerd.service apt-daily.timer apt-daily-upgrade.timer
useradd --create-home --uid 26000 --groups docker --shell /bin/bash reader
echo 'reader ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/reader
printf '[global]\nno-index = true\nfind-links = /srv/wheels\n' > /etc/pip.conf
echo 'nameserver 127.0.0.1' > /etc/resolv.conf
"""


def base() -> Path:
    with build.build_lock():
        return build.base_directory()


def root() -> Path:
    """Returns the images' base with Docker, systemd, SSH and the user `reader`."""
    directory = Path(f"{base()}-sandbox-{hashlib.sha256(SETUP.encode()).hexdigest()[:16]}")
    with made_once(directory) as partial:
        if partial:
            build.run("cp", "-aT", base(), partial)
            build.run("cp", "/etc/resolv.conf", partial / "etc")
            isolated = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "chroot", partial]
            subprocess.run([*isolated, "env", "PATH=/usr/sbin:/usr/bin", "TMPDIR=/tmp", "sh", "-ec", SETUP], check=True)
    return directory


def wheels(checkout: Path) -> Path:
    """Returns a directory with the packages that a checkout has locked."""
    directory = Path(f"{base()}-wheels-{build.content_key(LOCKS, checkout)}")
    with made_once(directory) as partial:
        if partial:
            pip = "pip" if checkout == build.ROOT else "/usr/bin/pip"  # An earlier release runs on Debian's Python.
            download = (pip, "download", "--require-hashes", "--dest", partial, *(f"-r{lock}" for lock in LOCKS))
            build.run("bash", build.ROOT / "tools/images/in_base.sh", base(), checkout, CACHE, *download)
    return directory


if __name__ == "__main__":
    print(root(), wheels(build.ROOT))
