"""Installs the applications in Oarlock's cache directory, and the Debian packages that they need.

    python -m tests.etcd.applications.installation

This module is not called programs.py, because the tier `etcd` would then install everything in CI.
"""

import hashlib
import json
import re
import shutil
import subprocess
from pathlib import Path

from tests.support import manual
from tools.cache import CACHE, made_once
from tools.checks.conform import ROOT
from tools.ci import tiers
from tools.programs import conda, go_build
from tools.programs.helm import pip

HERE = Path(__file__).parent
GUIDE = manual.sections(manual.page("etcd/clients.md"))
EXAMPLES = ROOT / "examples/etcd"
SYSTEM_PYTHON = (
    "/usr/bin/python3"  # Patroni runs as an unprivileged user, who may be unable to read other interpreters.
)
TOOLCHAINS = {"javac": "JDK 25", "mvn": "Maven 3.10", "node": "Node.js 26", "npm": "npm"}  # Debian's are too old.
JUICEFS_OMITTED = """azure b2 badger bos cos dragonfly gateway gs hdfs ibmcos mysql nfs obs oss pg qingstore qiniu sftp
sqlite swift tikv ufile webdav"""
LIBRARY_SECTIONS = {"java": "Connect with jetcd", "node": "Connect with the npm package etcd3"}


def patroni() -> Path:
    """Returns a virtual environment that contains only the pinned packages."""
    requirements = HERE / "patroni-requirements.txt"
    directory = _cache_directory("patroni", _output(SYSTEM_PYTHON, "--version"), requirements.read_text())
    with made_once(directory) as partial:
        if partial:
            _output(SYSTEM_PYTHON, "-m", "venv", "--without-pip", partial)
            _output(*pip(), "--python", partial / "bin/python", "install", "--no-deps", "-r", requirements)
    return directory


def postgresql() -> Path:
    """Returns a directory with the files of Debian's PostgreSQL.

    The packages are unpacked instead of installed, because their installation creates and starts a database server.
    """
    directory = _cache_directory("postgresql", Path("/etc/os-release").read_text())
    with made_once(directory) as partial:
        if partial:
            _output("apt-get", "update", "-q")
            (version,) = re.findall(r"Depends: postgresql-(\d+)$", _output("apt-cache", "depends", "postgresql"), re.M)
            packages = (f"postgresql-{version}", f"postgresql-client-{version}")
            dependencies = re.findall(r"Depends: (lib\S+|tzdata)$", _output("apt-cache", "depends", *packages), re.M)
            (partial / "dependencies").write_text("\n".join(sorted(set(dependencies))))
            _output("apt-get", "download", *packages, cwd=partial)
            for archive in list(partial.glob("*.deb")):
                _output("dpkg-deb", "--extract", archive, partial)
                archive.unlink()
    tiers.install(tuple((directory / "dependencies").read_text().split()))
    return directory


def coredns() -> Path:
    return go_build.program("coredns", HERE / "coredns_build")


def traefik() -> Path:
    return conda.programs("3.7.1", "traefik") / "traefik"


def vault() -> Path:
    return conda.programs("1.21", "vault") / "vault"


def juicefs() -> Path:
    """Builds JuiceFS with few other backends. Its go.mod replaces modules, so it must be built as the main module."""
    module = "github.com/juicedata/juicefs@v1.3.1"
    tags = ",".join(f"no{name}" for name in JUICEFS_OMITTED.split())
    directory = _cache_directory("juicefs", module, tags)
    with made_once(directory) as partial:
        if partial:
            sources = json.loads(go_build.go("mod", "download", "-json", module, cwd=partial))["Dir"]
            variables = [f"{name}={value}" for name, value in {**go_build.ENVIRONMENT, "CGO_ENABLED": "1"}.items()]
            _output("env", *variables, "go", "build", f"-tags={tags}", "-o", partial / "juicefs", ".", cwd=sources)
    return directory / "juicefs"


def example(language: str) -> tuple[Path, str]:
    """Returns a copy of the example with its dependencies, and the guide's command that runs the worker `alice`."""
    (commands,) = manual.code_blocks(GUIDE[LIBRARY_SECTIONS[language]], "sh")
    install, run = commands.splitlines()
    files = sorted(path for path in (EXAMPLES / language).iterdir() if path.is_file())
    directory = _cache_directory(f"{language}-example", install, *(path.read_text() for path in files))
    with made_once(directory) as partial:
        if partial:
            for path in files:
                shutil.copy(path, partial)
            _output("bash", "-c", install, cwd=partial)
    return directory, run


def install_all() -> None:
    if missing := [name for command, name in TOOLCHAINS.items() if not shutil.which(command)]:
        raise SystemExit(f"The examples need these tools on PATH: {', '.join(missing)}.")
    tiers.LOGS.mkdir(parents=True, exist_ok=True)
    tiers.install(("python3",) if shutil.which("dig") else ("python3", "bind9-dnsutils"))
    patroni()
    postgresql()
    coredns()
    vault()
    juicefs()
    traefik()
    for language in LIBRARY_SECTIONS:
        example(language)


def _cache_directory(name: str, *recipe: str) -> Path:
    return CACHE / f"{name}-{hashlib.sha256(repr(recipe).encode()).hexdigest()[:16]}"


def _output(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    install_all()
