"""The manual's index is complete, and every link resolves, including those in the programs of earlier releases."""

from __future__ import annotations

import functools
import os
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.support import manual
from tests.support.manual import DOCS
from tools import docs_site
from tools.generators import python_reference, redirects

ROOT = DOCS.parent
DIRECTORIES = ("benchmarks", "charts", "docs", "examples", "manifests", "node", "operator", "tests", "tools", ".github")
SOURCES = (".py", ".js", ".yaml", ".yml", ".json", ".txt", ".tpl", ".toml", ".java", ".go", ".md")
REDIRECTS = redirects.load()
MOVED = {DOCS / redirect.page for redirect in REDIRECTS}


@functools.cache
def files() -> list[Path]:
    """Returns the repository's sources and pages, except for the stubs."""
    found = [ROOT / "Makefile", *ROOT.glob("*.*")]
    for directory in DIRECTORIES:
        for parent, children, names in os.walk(ROOT / directory):
            children[:] = [child for child in children if child != "node_modules"]
            found += [Path(parent, name) for name in names]
    return [file for file in found if file.name.endswith(("Makefile", *SOURCES)) and file not in MOVED]


def prose(file: Path) -> str:
    return re.sub(r"^ *```.*?^ *```$", "", file.read_text(), flags=re.MULTILINE | re.DOTALL)


@functools.cache
def anchors(file: Path) -> set[str]:
    """Returns the anchors that GitHub gives to a page."""
    text = prose(file)
    found = set(re.findall(r'<a id="([^"]+)"', text))
    for heading in re.findall(r"^#+ (.*)", text, re.MULTILINE):
        anchor = re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-")
        found.add(next(name for n in range(1000) if (name := f"{anchor}-{n}" if n else anchor) not in found))
    return found


def resolves(link: str, base: Path = DOCS) -> bool:
    name, _, anchor = link.partition("#")
    file = (base / name).resolve()
    return file.exists() and (not anchor or anchor in anchors(file))


def is_current(link: str, base: Path = DOCS) -> bool:
    """Returns whether a link resolves without a stub."""
    return (base / link.partition("#")[0]).resolve() not in MOVED and resolves(link, base)


def links_in(file: Path) -> Iterator[str]:
    """Yields the relative links of a Markdown file."""
    for link in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(file))):
        if not re.match(r"\w+:", link):
            yield file.name + link if link.startswith("#") else link


def test_missing_page_or_anchor_does_not_resolve_and_a_stub_is_not_current() -> None:
    assert not resolves("missing.md")
    assert not resolves("runbook.md#missing")
    assert resolves("backup.md#restore")
    assert not is_current("backup.md#restore")


def test_links_of_all_markdown_files_are_current() -> None:
    links = [(file, link) for file in files() if file.suffix == ".md" for link in links_in(file)]
    assert {ROOT / "README.md", DOCS / "development/safety-rules.md"} <= set(files())
    assert len(links) > 300
    assert [f"{file.relative_to(ROOT)}: {link}" for file, link in links if not is_current(link, file.parent)] == []


def test_pages_that_the_sources_name_are_current() -> None:
    pattern = r"(?:(?<![\w-])|(?<=\\n))(?<!\w/)docs/([\w/-]+\.md(?:#[\w-]+)?)"
    links = {(file, link) for file in files() for link in re.findall(pattern, file.read_text(errors="replace"))}
    assert len(links) > 50
    assert sorted(f"{file.relative_to(ROOT)}: {link}" for file, link in links if not is_current(link)) == []


def test_redirects_lead_from_removed_pages_to_current_pages() -> None:
    targets = [target for redirect in REDIRECTS for target in (redirect.target, *redirect.anchors.values())]
    assert [target for target in targets if not is_current(target)] == []
    assert [one.page for one in REDIRECTS if (DOCS / one.page).exists() != one.has_stub] == []


def test_links_in_the_programs_of_earlier_releases_resolve() -> None:
    table = tomllib.loads((DOCS / "redirects.toml").read_text())
    assert [link for link in (*table["kept"], *table["stubs"]) if not resolves(link)] == []


def test_redirect_of_the_site_is_relative_and_honors_anchors() -> None:
    moved = redirects.Redirect("guides/old.md", "run/new.md", {"before": "faq.md#after"}, has_stub=False)
    assert '{"#before": "../faq.html#after"}[location.hash] ?? "../run/new.html"' in redirects.html(moved)
    kept = '{"#before": "../faq.html#after", "#same": "../run/new.html#same"}'
    assert kept in redirects.html(moved, ["before", "same"])
    assert "href" not in redirects.html(redirects.Redirect("old.md", "development/new.md", {}, has_stub=False))


def test_every_page_of_the_site_is_in_the_navigation_once() -> None:
    listed = [name for names in docs_site.navigation(manual.page("README.md")).values() for name in names]
    assert sorted(listed) == sorted(docs_site.pages() - {"README.md"})


def test_resource_of_the_readme_is_the_sample() -> None:
    (resource,) = manual.code_blocks((ROOT / "README.md").read_text(), "yaml")
    assert yaml.safe_load(resource) == yaml.safe_load((ROOT / "manifests/samples/three.yaml").read_text())


def test_public_name_without_a_docstring_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_reference.client.Client.put, "__doc__", None)
    with pytest.raises(ValueError, match=r"Client\.put is public"):
        python_reference.render()
