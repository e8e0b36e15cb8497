"""Builds the manual's site in build/site (`make docs`), and fails on a broken link or anchor.

The site is built from a copy of docs/ without the pages for contributors and without the stubs. Its navigation comes
from docs/README.md, and its redirects come from docs/redirects.toml.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tools.generators import redirects
from tools.generators.redirects import DEVELOPMENT, DOCS

BUILD = DOCS.parent / "build"
INDEX = "README.md"


def pages() -> set[str]:
    """Returns the paths below docs/ of the site's pages."""
    names = {file.relative_to(DOCS).as_posix() for file in DOCS.rglob("*.md")}
    stubs = {redirect.page for redirect in redirects.load() if redirect.has_stub} | {"guides/README.md"}
    return {name for name in names - stubs if not name.startswith(DEVELOPMENT)}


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


def _headings(file: Path) -> list[str]:
    """Returns the anchors of a built page. A page that the site omits has none."""
    return re.findall(r'<h[2-6] id="([^"]+)"', file.read_text()) if file.exists() else []


def main() -> int:
    copy, site = BUILD / "manual", BUILD / "site"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(DOCS / "images", copy / "images")
    for name in pages():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(DOCS / name, copy / name)
    (BUILD / "zensical.toml").write_text(configuration())
    zensical = Path(sys.executable).parent / "zensical"
    if status := subprocess.run([zensical, "build", "--strict", "--clean"], cwd=BUILD).returncode:
        return status
    omitted = [f"{DEVELOPMENT}{file.name}" for file in (DOCS / DEVELOPMENT).glob("*.md")]
    for redirect in (*redirects.load(), *(redirects.Redirect(name, name, {}, has_stub=False) for name in omitted)):
        file = (site / redirect.page).with_suffix(".html")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(redirects.html(redirect, _headings((site / redirect.target_page).with_suffix(".html"))))
    return 0


if __name__ == "__main__":
    sys.exit(main())
