"""Builds the manual's site in build/site (`make docs`), and fails on a broken link or anchor.

The site is built from a copy of docs/ without the pages for contributors. Its navigation comes from docs/README.md.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"
DEVELOPMENT = "development/"  # The site omits the pages in this directory.
BUILD = DOCS.parent / "build"
INDEX = "README.md"


def pages() -> set[str]:
    """Returns the paths below docs/ of the site's pages."""
    names = {file.relative_to(DOCS).as_posix() for file in DOCS.rglob("*.md")}
    return {name for name in names if not name.startswith(DEVELOPMENT)}


def navigation(index: str) -> dict[str, list[str]]:
    """Returns the pages that each section of the index links to. A link with an anchor does not count."""
    sections = (section.split("\n", 1) for section in index.split("\n## ")[1:])
    return {title: names for title, text in sections if (names := re.findall(r"\]\(([\w/-]+\.md)\)", text))}


def configuration() -> str:
    """Returns zensical.toml with the navigation."""
    sections = navigation((DOCS / INDEX).read_text())
    entries = "".join(f", {{ {json.dumps(title)} = {json.dumps(names)} }}" for title, names in sections.items())
    text = (DOCS.parent / "zensical.toml").read_text()
    return text.replace("[project]\n", f'[project]\nnav = ["{INDEX}"{entries}]\n')


def main() -> int:
    copy = BUILD / "manual"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(DOCS / "images", copy / "images")
    for name in pages():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(DOCS / name, copy / name)
    (BUILD / "zensical.toml").write_text(configuration())
    zensical = Path(sys.executable).parent / "zensical"
    return subprocess.run([zensical, "build", "--strict", "--clean"], cwd=BUILD).returncode


if __name__ == "__main__":
    sys.exit(main())
