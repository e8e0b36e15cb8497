"""Reads the pages of the manual, so that tests can run their commands and check their tables."""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
_HEADING_OR_BLOCK = re.compile(r"^#+ ([^\n]*)|^( *)```(\w*)\n(.*?)^\2```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    """A fenced code block."""

    page: str  # The path from the root of the repository.
    heading: str  # The nearest heading of any level.
    language: str
    text: str

    @property
    def section(self) -> str:
        return f"{self.page}: {self.heading}"


@dataclass(frozen=True)
class Edition:
    """The manual and the examples of one release. The fixtures `edition` and `previous` provide instances."""

    root: Path

    def page(self, name: str) -> str:
        """Returns the text of a page, given its path below docs/."""
        return (self.root / "docs" / name).read_text()

    def pages(self) -> list[Path]:
        """Returns the README and the pages for users."""
        found = sorted(self.root.glob("docs/**/*.md"))
        return [self.root / "README.md", *(file for file in found if file.parent.name != "development")]

    def blocks(self, name: str = "") -> Iterator[Block]:
        """Yields the code blocks of one page, given its path below docs/, or else those of all pages."""
        for file in [(self.root / "docs" / name).resolve()] if name else self.pages():
            heading = ""
            for title, _, language, text in _HEADING_OR_BLOCK.findall(file.read_text()):
                heading = title or heading
                if not title:
                    yield Block(file.relative_to(self.root).as_posix(), heading, language, textwrap.dedent(text))


CURRENT = Edition(DOCS.parent)
page = CURRENT.page


def sections(text: str) -> dict[str, str]:
    """Returns the text below each second-level heading, by its title."""
    return dict(section.split("\n", 1) for section in text.split("\n## ")[1:])


def code_blocks(text: str, language: str) -> list[str]:
    """Returns the content of each fenced code block in this language. A block inside a list loses its indentation."""
    found = re.findall(rf"^( *)```{language}\n(.*?)^\1```$", text, re.MULTILINE | re.DOTALL)
    return [re.sub(f"^{indentation}", "", block, flags=re.MULTILINE) for indentation, block in found]
