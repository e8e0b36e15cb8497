"""Converts the alert sections of docs/runbook.md to a JavaScript module.

The console shows these sections itself, because it loads nothing from other hosts, and must work without internet
access. The result is data that the page turns into elements, never HTML.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "docs/runbook.md"
TARGET = ROOT / "node/oarlock/api/console/static/views/overview/runbook_sections.js"

_SECTION = re.compile(r"^### (Oarlock\w+)\n(.*?)(?=^##+ |\Z)", re.MULTILINE | re.DOTALL)
_BLOCK = re.compile(r"```\w*\n(?P<code>.*?)\n```|(?P<text>\S.*?)(?=\n\n|\n*\Z)", re.DOTALL)
_SPAN = re.compile(r"\[(?P<link>[^\]]+)\]\((?P<target>[^)]+)\)|`(?P<code>[^`]+)`|\*\*(?P<strong>.+?)\*\*")
_HEAD = """\
// Generated from docs/runbook.md by tools/render.py. Do not edit.

/** @type {Record<string, import("./runbook.js").Section>} */
// biome-ignore format: This file is generated.
export const SECTIONS = {
"""


def render() -> str:
    lines = []
    for title, body in _SECTION.findall(SOURCE.read_text()):
        lines.append(f'  {title.lower()}: {{title: "{title}", blocks: [')
        lines += [f"    {json.dumps(block)}," for block in blocks(body)]
        lines.append("  ]},")
    return _HEAD + "\n".join(lines) + "\n};\n"


def blocks(markdown: str) -> Iterator[dict[str, object]]:
    """Yields the code blocks, lists and paragraphs. Raises ValueError for a block that the console cannot show."""
    for match in _BLOCK.finditer(markdown):
        text = match["text"]
        if text is None:
            yield {"code": match["code"]}
        elif text.startswith("* "):
            yield {"list": [list(_spans(item)) for item in text[2:].split("\n* ")]}
        elif re.match(r"[|#>!<]|- |\d+\. ", text):
            raise ValueError(f"an alert's section may contain only paragraphs, * lists and code, not {text[:40]!r}")
        else:
            yield {"paragraph": list(_spans(text))}


def _spans(markdown: str) -> Iterator[str | dict[str, str]]:
    text, position = " ".join(markdown.split()), 0
    for match in _SPAN.finditer(text):
        if match.start() > position:
            yield text[position : match.start()]
        if match["link"]:
            yield {"link": match["link"].replace("`", ""), "target": match["target"]}
        else:
            yield {kind: value for kind, value in match.groupdict().items() if value}
        position = match.end()
    if position < len(text):
        yield text[position:]
