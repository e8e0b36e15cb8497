"""Reads docs/redirects.toml, and renders the stubs and the site's redirects for the pages of earlier releases."""

from __future__ import annotations

import json
import posixpath
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
DEVELOPMENT = "development/"  # The site omits the pages in this directory.


@dataclass(frozen=True)
class Redirect:
    """A page that no longer exists. All paths are below docs/, and a target may have an anchor."""

    page: str
    target: str
    anchors: dict[str, str]  # the target of each old anchor
    has_stub: bool

    @property
    def target_page(self) -> str:
        return self.target.partition("#")[0]


def load() -> list[Redirect]:
    table = tomllib.loads((DOCS / "redirects.toml").read_text())
    links: dict[str, str] = table["stubs"] | table["pages"]
    redirects = {
        link: Redirect(link, target, {}, link in table["stubs"]) for link, target in links.items() if "#" not in link
    }
    for link, target in links.items():
        page, _, anchor = link.partition("#")
        if anchor:
            redirects[page].anchors[anchor] = target
    return list(redirects.values())


def stub(redirect: Redirect) -> str:
    """Returns the Markdown file that stays in the repository. It has a heading for each old anchor."""

    def see(target: str) -> str:
        return f"See [docs/{target}]({_relative(redirect, target)})."

    parts = ["<!-- Generated from docs/redirects.toml by tools/render.py. -->", "# This page has moved"]
    parts.append(see(redirect.target))
    for anchor, target in redirect.anchors.items():
        parts += [f"## {anchor.replace('-', ' ').capitalize()}", see(target)]
    return "\n\n".join(parts) + "\n"


def html(redirect: Redirect, headings: Iterable[str] = ()) -> str:
    """Returns the site's page that sends a browser to the new place, or that names the file if the site omits it.

    `headings` are the anchors of the new page. A link to one of them keeps its anchor, unless the table has an entry.
    """

    def url(target: str) -> str:
        return _relative(redirect, target).replace(".md", ".html")

    head = '<!doctype html>\n<meta charset="utf-8">\n<meta name="robots" content="noindex">\n<title>Moved</title>\n'
    if redirect.target.startswith(DEVELOPMENT):
        return f"{head}<p>This page is the file <code>docs/{redirect.target}</code> in the repository.</p>\n"
    default = url(redirect.target)
    targets = {anchor: f"{redirect.target_page}#{anchor}" for anchor in headings} | redirect.anchors
    anchors = json.dumps({f"#{anchor}": url(target) for anchor, target in targets.items()})
    return (
        f'{head}<script>location.replace({anchors}[location.hash] ?? "{default}");</script>\n'
        f'<noscript><meta http-equiv="refresh" content="0; url={default}"></noscript>\n'
        f'<p>This page has <a href="{default}">moved</a>.</p>\n'
    )


def _relative(redirect: Redirect, target: str) -> str:
    return posixpath.relpath(f"/{target}", posixpath.dirname(f"/{redirect.page}"))
