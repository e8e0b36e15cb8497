"""Reads the pages of the manual, so that tests can run their commands and check their tables."""

from __future__ import annotations

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def page(name: str) -> str:
    """Returns the text of a page, given its path below docs/."""
    return (DOCS / name).read_text()


def sections(text: str) -> dict[str, str]:
    """Returns the text below each second-level heading, by its title."""
    return dict(section.split("\n", 1) for section in text.split("\n## ")[1:])


def code_blocks(text: str, language: str) -> list[str]:
    """Returns the content of each fenced code block in this language. A block inside a list loses its indentation."""
    found = re.findall(rf"^( *)```{language}\n(.*?)^\1```$", text, re.MULTILINE | re.DOTALL)
    return [re.sub(f"^{indentation}", "", block, flags=re.MULTILINE) for indentation, block in found]
