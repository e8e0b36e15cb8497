"""The manual's index is complete, and every link resolves."""

import functools
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.support import manual
from tests.support.manual import DOCS
from tools import docs_site
from tools.generators import python_reference

ROOT = DOCS.parent
DIRECTORIES = ("benchmarks", "charts", "docs", "examples", "manifests", "node", "operator", "tests", "tools", ".github")
SOURCES = (".py", ".js", ".yaml", ".yml", ".json", ".txt", ".tpl", ".toml", ".java", ".go", ".md")


@functools.cache
def files() -> list[Path]:
    """Returns the repository's sources and pages."""
    found = [ROOT / "Makefile", *ROOT.glob("*.*")]
    for directory in DIRECTORIES:
        for parent, children, names in os.walk(ROOT / directory):
            children[:] = [child for child in children if child != "node_modules"]
            found += [Path(parent, name) for name in names]
    return [file for file in found if file.name.endswith(("Makefile", *SOURCES))]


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


def links_in(file: Path) -> Iterator[str]:
    """Yields the relative links of a Markdown file."""
    for link in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(file))):
        if not re.match(r"\w+:", link):
            yield file.name + link if link.startswith("#") else link


def test_missing_page_or_anchor_does_not_resolve() -> None:
    assert not resolves("missing.md")
    assert not resolves("runbook.md#missing")
    assert resolves("runbook.md#clocks")


def test_links_of_all_markdown_files_resolve() -> None:
    links = [(file, link) for file in files() if file.suffix == ".md" for link in links_in(file)]
    assert {ROOT / "README.md", DOCS / "development/safety-rules.md"} <= set(files())
    assert len(links) > 300
    assert [f"{file.relative_to(ROOT)}: {link}" for file, link in links if not resolves(link, file.parent)] == []


def test_pages_that_the_sources_name_resolve() -> None:
    pattern = r"(?:(?<![\w-])|(?<=\\n))(?<!\w/)docs/([\w/-]+\.md(?:#[\w-]+)?)"
    links = {(file, link) for file in files() for link in re.findall(pattern, file.read_text(errors="replace"))}
    assert len(links) > 50
    assert sorted(f"{file.relative_to(ROOT)}: {link}" for file, link in links if not resolves(link)) == []


def test_every_page_of_the_site_is_in_the_navigation_once() -> None:
    listed = [name for names in docs_site.navigation(manual.page("README.md")).values() for name in names]
    assert sorted(listed) == sorted(docs_site.pages() - {"README.md"})


def test_resource_of_the_readme_is_the_sample() -> None:
    (resource,) = manual.code_blocks((ROOT / "README.md").read_text(), "yaml")
    assert yaml.safe_load(resource) == yaml.safe_load((ROOT / "manifests/samples/three.yaml").read_text())


def test_application_of_the_readme_is_the_sample() -> None:
    section = manual.sections((ROOT / "README.md").read_text())["Run it on Kubernetes"]
    _, deployment = yaml.safe_load_all((ROOT / "manifests/samples/application.yaml").read_text())
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    assert manual.code_blocks(section, "python") == [container["command"][-1]]


def test_public_name_without_a_docstring_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_reference.client.Client.put, "__doc__", None)
    with pytest.raises(ValueError, match=r"Client\.put is public"):
        python_reference.render()
