#!/usr/bin/env python3
"""Do the lock files under requirements/ still satisfy pyproject.toml? Says which packages they miss or hold too old.

`make lock` writes them anew. This check needs no network.
"""

import pathlib
import re
import sys
import tomllib

from packaging.requirements import Requirement

ROOT = pathlib.Path(__file__).resolve().parents[2]


def locked(name: str) -> dict[str, list[str]]:
    """Returns the locked versions of each package. There are several if they differ between platforms."""
    versions: dict[str, list[str]] = {}
    for match in re.finditer(r"^([A-Za-z0-9._-]+)==([^\s;]+)", (ROOT / "requirements" / name).read_text(), re.M):
        versions.setdefault(match[1].lower().replace("_", "-"), []).append(match[2])
    return versions


def main() -> int:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    core: list[str] = project["project"]["dependencies"]
    extras: dict[str, list[str]] = project["project"]["optional-dependencies"]
    required = {
        "node.txt": core,
        "operator.txt": core + extras["operator"],
        "dev.txt": core + extras["operator"] + extras["dev"],
        "build.txt": project["build-system"]["requires"],
    }
    faults = 0
    for file, requirements in required.items():
        versions = locked(file)
        for requirement in map(Requirement, requirements):
            name = requirement.name.lower().replace("_", "-")
            if name == project["project"]["name"]:
                continue
            if not any(version in requirement.specifier for version in versions.get(name, ())):
                found = " and ".join(versions.get(name, ["no version"]))
                print(f"requirements/{file} has {found} of {name}, but {requirement} is required; run `make lock`")
                faults += 1
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
