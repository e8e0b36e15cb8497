"""The manual's navigation is complete, and every link from a message or from the repository's own pages resolves.

`make check` builds the site strictly, which checks the links between the pages of the manual.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from typing import Any

import pytest
from tests.support import manual
from tools import python_reference

ROOT = manual.DOCS.parent
RELEASED_LINKS = (  # The alerts' links are checked in tests/charts/test_alerts.py.
    *("access.md", "backup.md#restore", "helm.md#upgrade", "kubectl.md#rights", "machines.md", "tls.md"),
    *("operations.md#lost-quorum", "operations.md#pause", "velero.md#duplicates", "velero.md#copy-a-namespace"),
    *("velero.md#restore-a-namespace", "runbook.md#available", "runbook.md#progressing", "runbook.md#degraded"),
    *("runbook.md#raftbackup", "runbook.md#raftusers", "runbook.md#clocks", "runbook.md#log-events"),
    *("runbook.md#lost-disks-and-volumes", "runbook.md#states-that-differ"),
    *("guides/playground.md", "guides/console-overview.md#use-the-terminal"),
)


def resolves(link: str) -> bool:
    """Returns whether a page below docs/ exists, and has a heading for the link's anchor."""
    name, _, anchor = link.partition("#")
    if not (manual.DOCS / name).is_file():
        return False
    headings = re.findall(r"^#+ (.*)", manual.page(name), re.MULTILINE)
    return not anchor or anchor in {re.sub(r"[^\w -]", "", one).lower().replace(" ", "-") for one in headings}


def pages_in(navigation: Any) -> Iterator[str]:
    if isinstance(navigation, str):
        yield navigation
    else:
        for entry in navigation.values() if isinstance(navigation, dict) else navigation:
            yield from pages_in(entry)


def test_missing_page_or_anchor_does_not_resolve() -> None:
    assert not resolves("missing.md")
    assert not resolves("runbook.md#missing")


def test_links_in_the_messages_of_released_versions_resolve() -> None:
    assert [link for link in RELEASED_LINKS if not resolves(link)] == []


def test_links_from_the_sources_and_the_top_level_pages_resolve() -> None:
    patterns = (
        "*.md",
        "node/**/*.py",
        "operator/**/*.py",
        "charts/**/*.yaml",
        "charts/**/*.txt",
        "manifests/**/*.yaml",
    )
    files = [file for pattern in patterns for file in ROOT.glob(pattern)]
    links = {link for file in files for link in re.findall(r"docs/([\w/-]+\.md(?:#[\w-]+)?)", file.read_text())}
    assert len(links) > 30
    assert [link for link in sorted(links) if not resolves(link)] == []


def test_every_page_is_in_the_navigation_and_in_the_index() -> None:
    pages = {str(file.relative_to(manual.DOCS)) for file in manual.DOCS.rglob("*.md")}
    pages = {name for name in pages if "# This page has moved" not in manual.page(name)}
    assert set(pages_in(tomllib.loads((ROOT / "zensical.toml").read_text())["project"]["nav"])) == pages
    assert set(re.findall(r"\]\(([\w/-]+\.md)", manual.page("README.md"))) == pages - {"README.md"}


def test_public_name_without_a_docstring_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_reference.client.Client.put, "__doc__", None)
    with pytest.raises(ValueError, match=r"Client\.put is public"):
        python_reference.render()
