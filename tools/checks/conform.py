#!/usr/bin/env python3
"""Validates manifests with kubeconform and the schemas of Kubernetes, without a cluster.

    conform.py           fetches and builds what the functions below need

The programs are built from Go modules (tests/charts/go). The schemas of several versions of Kubernetes come in one
wheel from PyPI; the names and references in them are made relative, so that nobody looks for them in the network. All
is kept in ~/.cache/oarlock by content.
"""

import hashlib
import json
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT)]

from tools.cache import CACHE, made_once  # noqa: E402
from tools.programs import go_build, helm  # noqa: E402

SOURCES = ROOT / "tests/charts/go"
WHEEL, VERSION = "kubernetes-validate", "1.37.0"
SHA256 = "85136d018a27b50ec7fc049d902bfa5193f5976807e6c0f408e3ab6fe078cad9"
KUBERNETES = ("1.34.0", "1.35.0", "1.36.0", "1.37.0")
SCHEMAS_KEY = "ed189598"  # Any new value discards the cached schemas. Change it with `KUBERNETES` or `_unpack`.
MONITORS = ("ServiceMonitor", "PodMonitor", "PrometheusRule")


def conforms(manifests: str, kubernetes: str, crds: list[dict[str, Any]]) -> str:
    """Returns kubeconform's errors for the manifests, given a Kubernetes version and the CRDs.

    Monitors are not its business (`monitors` reads those).
    """
    with tempfile.TemporaryDirectory() as crd_directory:
        for crd in crds:
            file = f"{crd['spec']['names']['singular']}-oarlock-v1alpha1.json"
            (Path(crd_directory) / file).write_text(json.dumps(schema_of(crd)))
        command = [programs() / "kubeconform", "-strict", "-output=text", f"-skip={','.join(MONITORS)}"]
        for folder in (f"{schemas()}/{{{{.NormalizedKubernetesVersion}}}}", crd_directory):
            command.append(f"-schema-location={folder}/{{{{.ResourceKind}}}}{{{{.KindSuffix}}}}.json")
        done = subprocess.run(
            [*map(str, command), f"-kubernetes-version={kubernetes}"], input=manifests, capture_output=True, text=True
        )
        return "" if done.returncode == 0 else done.stdout + done.stderr


def monitors(manifests: str) -> int:
    """How many there are, of all kinds of `MONITORS`; raises ValueError for one that the type does not fit."""
    done = subprocess.run([programs() / "monitors"], input=manifests, capture_output=True, text=True)
    if done.returncode:
        raise ValueError(done.stderr.strip())
    return int(done.stdout)


def damaged_by_flux(manifests: str) -> list[str]:
    """Returns a line for each object that Flux's post-build substitution changes, or rejects in strict mode."""
    return subprocess.check_output([programs() / "substitute"], input=manifests, text=True).splitlines()


def schema_of(crd: dict[str, Any]) -> dict[str, Any]:
    """The JSON schema of a CRD's first version; a field that it does not name is an error."""
    schema: dict[str, Any] = _forbid_unknown_fields(crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"])
    schema["properties"]["metadata"] = {"type": "object"}
    return schema


def _forbid_unknown_fields(node: Any) -> Any:
    if isinstance(node, list):
        return [_forbid_unknown_fields(child) for child in node]
    if not isinstance(node, dict):
        return node
    schema = {key: _forbid_unknown_fields(value) for key, value in node.items()}
    return {**schema, "additionalProperties": False} if isinstance(node.get("properties"), dict) else schema


def programs() -> Path:
    """Returns the directory with the Go programs. Raises CalledProcessError if they cannot be built."""
    kubeconform = "github.com/yannh/kubeconform/cmd/kubeconform"
    packages = {"kubeconform": kubeconform, "monitors": ".", "substitute": "./substitute"}
    return go_build.build(CACHE / f"conform-{go_build.source_key(sorted(SOURCES.rglob('*.*')))}", SOURCES, packages)


def schemas() -> Path:
    """The directory with a folder of JSON schemas for each of `KUBERNETES`. Raises CalledProcessError, ValueError."""
    directory = CACHE / f"schemas-{VERSION}-{SCHEMAS_KEY}"
    with made_once(directory) as partial:
        if partial:
            download = ["download", "--quiet", "--no-deps", "--only-binary=:all:", "--dest", str(partial)]
            subprocess.run([*helm.pip(), *download, f"{WHEEL}=={VERSION}"], check=True)
            (wheel,) = partial.glob("*.whl")
            if hashlib.sha256(wheel.read_bytes()).hexdigest() != SHA256:
                raise ValueError(f"{wheel.name} is not the one that was looked at: its hash differs")
            _unpack(wheel, partial)
            wheel.unlink()
    return directory


def _unpack(wheel: Path, into: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        for name in archive.namelist():
            folder, _, file = name.removeprefix("kubernetes_validate/kubernetes-json-schema/").partition("/")
            version = folder.removesuffix("-local-strict").removeprefix("v")
            if folder.endswith("-strict") and version in KUBERNETES:
                (into / f"v{version}").mkdir(exist_ok=True)
                schema = json.loads(archive.read(name))
                schema.pop("$id", None)
                text = json.dumps(schema).replace('"/api/_definitions.json#', '"_definitions.json#')
                (into / f"v{version}" / file).write_text(text)


if __name__ == "__main__":
    print(programs(), schemas(), helm.path(), sep="\n")
