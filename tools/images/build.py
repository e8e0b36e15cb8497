#!/usr/bin/env python3
"""Builds the project's own Dockerfile without a registry, and keeps what it built by content.

Needs root, buildah, debootstrap and micromamba.

    build.py base               prints a directory: Debian trixie with Python 3.15, venv and pip
    build.py node|operator [NAME] [--version V]   prints an OCI archive of that target, to be loaded under NAME;
                                                  V: the same program, with one layer more in which it reports V

Rules: nothing is built twice from the same content; a cache entry is complete or absent (it appears by rename); what
a build needs of this machine to reach its package index (CA certificates, pip's configuration) is mounted, never
copied in.
"""

import argparse
import fcntl
import hashlib
import os
import pathlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT)]

from tools.cache import CACHE, made_once  # noqa: E402
from tools.versions import VERSION  # noqa: E402

# A store of our own: a person's images stay apart from ours, and `make kube-clean` can remove it whole.
STORE = CACHE / "containers"
BUILDAH = ("buildah", "--root", STORE / "images", "--runroot", STORE / "run")
SUITE = "trixie"
PACKAGES = "python3,python3-venv,python3-pip,ca-certificates"
PYTHON, PYTHON_PREFIX = "python=3.15", "/opt/python"  # Debian has only an older Python, so conda-forge supplies it.
UNNEEDED = ("var/cache/apt", "var/lib/apt/lists", "usr/share/doc", "usr/share/man", "usr/share/locale", "var/log")
KEPT_LAYERS = 100  # of earlier builds, so that the packages are not installed again
NAMES = {target: f"localhost/oarlock/{target}:{VERSION}" for target in ("node", "operator")}
SOURCES = (
    *("Dockerfile", ".dockerignore", "pyproject.toml", "README.md", "LICENSE", "requirements", "node", "operator"),
    "charts/oarlock-operator/files",
)


def run(*command: object) -> str:
    """Runs a command, and returns its standard output. Its stderr is passed through, and a failure ends the build."""
    return subprocess.run([str(c) for c in command], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def content_key(paths: Iterable[str], root: pathlib.Path = ROOT) -> str:
    """A key of the files' names and bytes."""
    digest = hashlib.sha256()
    for name in paths:
        top = root / name
        files = (
            sorted(f for f in top.rglob("*") if f.is_file() and "__pycache__" not in f.parts) if top.is_dir() else [top]
        )
        for file in files:
            data = file.read_bytes()
            digest.update(f"{file.relative_to(root)}\0{len(data)}\0".encode() + data)
    return digest.hexdigest()[:16]


@contextmanager
def build_lock() -> Iterator[None]:
    """Two builds at once would race for buildah's storage and for the cache."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "build.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def short_hash(*parts: object) -> str:
    return hashlib.sha256(" ".join(map(str, parts)).encode()).hexdigest()[:16]


def debian_directory() -> pathlib.Path:
    """Returns a root file system of Debian `SUITE`. Its Python 3.13 is the one in the images of 0.7.0 and earlier."""
    output = CACHE / f"{SUITE}-{short_hash(SUITE, PACKAGES, UNNEEDED)}"
    with made_once(output) as partial:
        if partial:
            log = subprocess.run(["debootstrap", "--variant=minbase", f"--include={PACKAGES}", SUITE, str(partial)],
                                 stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)  # fmt: skip
            if log.returncode:
                sys.exit(f"debootstrap failed:\n{log.stdout[-4000:]}")
            for name in UNNEEDED:
                shutil.rmtree(partial / name, ignore_errors=True)
                (partial / name).mkdir()
    return output


def base_directory() -> pathlib.Path:
    """Returns a root file system that, like the official Python image, has the current Python in /usr/local/bin."""
    debian = debian_directory()
    output = CACHE / f"{SUITE}-{short_hash(debian.name, PYTHON, PYTHON_PREFIX)}"
    with made_once(output) as partial:
        if partial:
            run("cp", "-aT", debian, partial)
            place = ("--prefix", f"{partial}{PYTHON_PREFIX}", "--relocate-prefix", PYTHON_PREFIX, "--always-copy")
            run("micromamba", "create", "--quiet", "--yes", "--no-pyc", *place, "--channel=conda-forge", PYTHON, "pip")
            for program in ("python3", "python3.15", "pip"):
                (partial / "usr/local/bin" / program).symlink_to(f"{PYTHON_PREFIX}/bin/{program}")
    return output


def base_image(directory: pathlib.Path) -> str:
    """The name, in buildah's storage, of an image of this root file system."""
    name = f"localhost/oarlock-base:{directory.name}"
    if not run(*BUILDAH, "images", "--quiet", "--filter", f"reference={name}"):
        container = run(*BUILDAH, "from", "scratch")
        try:
            run(*BUILDAH, "copy", "--quiet", container, directory, "/")
            run(*BUILDAH, "commit", "--quiet", container, name)
        finally:
            run(*BUILDAH, "rm", container)
    return name


def archive_with_version(target: str, version: str, name: str | None = None) -> pathlib.Path:
    """Returns an OCI archive like `archive` does, whose program reports `version`. Upgrade tests use it."""
    name = name or f"{NAMES[target].rpartition(':')[0]}:{version}"
    of = archive(target)
    with build_lock():
        key = short_hash(of.name, name, version)
        output = CACHE / f"image-{target}-next-{key}.tar"
        if not output.exists():
            container = run(*BUILDAH, "from", "--pull-never", f"oci-archive:{of}")
            image = run(*BUILDAH, "inspect", "--format", "{{.FromImageID}}", container)
            try:
                set_version(pathlib.Path(run(*BUILDAH, "mount", container)), version)
                run(*BUILDAH, "umount", container)
                save(output, container, name)
            finally:
                run(*BUILDAH, "rm", container)
                run(*BUILDAH, "rmi", image)
            prune_archives(f"image-{target}-next-*.tar")
        return output


def user_archive(directory: pathlib.Path, name: str) -> pathlib.Path:
    """An OCI archive of a user's image. The Dockerfile in `directory` begins `FROM localhost/oarlock/node:VERSION`."""
    of = archive("node")
    output = directory / "image.tar"
    with build_lock():
        base = run(*BUILDAH, "pull", "--quiet", f"oci-archive:{of}")
        run(*BUILDAH, "tag", base, NAMES["node"])
        tag = f"localhost/oarlock-user:{short_hash(name)}"
        try:
            run(*BUILDAH, "bud", "--quiet", "--isolation=chroot", "--pull-never", f"--tag={tag}", directory)
            run(*BUILDAH, "push", "--quiet", tag, f"oci-archive:{output}:{name}")
            run(*BUILDAH, "rmi", tag)
        finally:
            run(*BUILDAH, "rmi", NAMES["node"])
    return output


def set_version(root: pathlib.Path, version: str) -> None:
    """Change the version in the packages of the image whose files are at `root`."""
    packages = next(root.glob("opt/oarlock/lib/python3*/site-packages"))
    for file, before, after in (
        (packages / "oarlock/version.py", r'__version__ = ".*"', f'__version__ = "{version}"'),
        (next(packages.glob("oarlock-*.dist-info")) / "METADATA", r"(?m)^Version: .*$", f"Version: {version}"),
    ):
        text, times = re.subn(before, after, file.read_text())
        assert times == 1, f"{file} does not say a version as it used to"
        file.write_text(text)
    for stale in (packages / "oarlock/__pycache__").glob("version.*"):
        stale.unlink()


def save(output: pathlib.Path, container: str, name: str) -> None:
    """What the working container holds, as an archive that appears whole."""
    partial = output.with_suffix(".partial")
    partial.unlink(missing_ok=True)
    image = run(*BUILDAH, "commit", "--quiet", container)
    run(*BUILDAH, "push", "--quiet", image, f"oci-archive:{partial}:{name}")
    run(*BUILDAH, "rmi", image)
    partial.rename(output)


def prune_archives(pattern: str) -> None:
    """The last few archives are enough."""
    for old in sorted(CACHE.glob(pattern), key=os.path.getmtime)[:-3]:
        old.unlink()


def archive(target: str, name: str | None = None, root: pathlib.Path = ROOT) -> pathlib.Path:
    """An OCI archive of the Dockerfile's `target`, holding the image under `name`. `root`: an earlier release."""
    name, kind = name or NAMES[target], target if root == ROOT else f"{target}-other"
    with build_lock():
        directory = base_directory() if root == ROOT else debian_directory()
        key = short_hash(directory.name, content_key(SOURCES, root), target, name)
        output = CACHE / f"image-{kind}-{key}.tar"
        if not output.exists():
            base = base_image(directory)
            mounts = [f"--volume={p}:{p}:ro" for p in ("/etc/ssl/certs", "/etc/pip.conf") if pathlib.Path(p).exists()]
            tag = f"localhost/oarlock-build-{target}:{key}"
            options = ["--quiet", "--layers", "--isolation=chroot", "--pull-never", f"--build-arg=BASE={base}", *mounts]
            run(*BUILDAH, "bud", *options, f"--target={target}", f"--tag={tag}", root)
            partial = output.with_suffix(".partial")
            partial.unlink(missing_ok=True)
            run(*BUILDAH, "push", "--quiet", tag, f"oci-archive:{partial}:{name}")
            run(*BUILDAH, "rm", "--all")  # Interrupted builds leave containers, whose layers cannot be removed.
            run(*BUILDAH, "rmi", tag)
            if len(run(*BUILDAH, "images", "--all", "--quiet").split()) > KEPT_LAYERS:
                run(*BUILDAH, "rmi", "--prune")
            partial.rename(output)
            prune_archives(f"image-{kind}-[0-9a-f]*.tar")
        return output


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["base", "node", "operator"])
    parser.add_argument("name", nargs="?")
    parser.add_argument("--version", help="let the program report this version")
    arguments = parser.parse_args()
    if arguments.what == "base":
        with build_lock():
            print(base_directory())
    elif arguments.version:
        print(archive_with_version(arguments.what, arguments.version, arguments.name))
    else:
        print(archive(arguments.what, arguments.name))


if __name__ == "__main__":
    main()
