"""Generates the tables in docs/reference/helm-values.md from the comments in each chart's values.yaml.

Only the text between the markers is replaced. The rest of the page is written by hand.

The comment above a value is its description. If a map has a comment and its entries have none, the whole map is
documented as a single value.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from tools.generators.reference import MARKED

CHARTS = Path(__file__).resolve().parents[2] / "charts"
PARTS = {"operator": "oarlock-operator", "cluster": "oarlock-cluster"}


def fill(text: str) -> str:
    """Returns the page with each marked section regenerated. Raises ValueError if a marker is missing or unknown."""
    if sorted(found := [name for _, name, _ in MARKED.findall(text)]) != sorted(PARTS):
        raise ValueError(f"docs/reference/helm-values.md has the markers {found}, but needs exactly {sorted(PARTS)}")

    def part(match: re.Match[str]) -> str:
        return f"{match[1]}{table((CHARTS / PARTS[match[2]] / 'values.yaml').read_text())}{match[3]}"

    return MARKED.sub(part, text)


def table(values: str) -> str:
    """Returns the table for the content of a values.yaml. Raises ValueError if a value has no comment."""
    lines = ["| Value | Default | Description |", "|---|---|---|"]
    for path, default, meaning in rows(values):
        shown = "" if default in (None, {}, [], "") else f"`{_short(default)}`"
        lines.append(f"| `{path}` | {shown} | {meaning} |")
    return "".join(f"{line}\n" for line in lines)


def rows(values: str) -> Iterator[tuple[str, Any, str]]:
    """Yields (path, default, description) in file order. A map whose entries have their own rows has no default."""
    comments, whole = _comments(values), ""
    for path, value in value_paths(yaml.safe_load(values), ""):
        if whole and path.startswith(whole):
            continue
        below = any(other.startswith(f"{path}.") for other in comments)
        if path in comments:
            yield path, None if below else value, comments[path]
            whole = "" if below else f"{path}."
        elif not (isinstance(value, dict) and value):
            raise ValueError(f"{path} has no description; add a comment above it in values.yaml")


def _short(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def value_paths(node: dict[str, Any], prefix: str) -> Iterator[tuple[str, Any]]:
    for key, value in node.items():
        yield f"{prefix}{key}", value
        if isinstance(value, dict):
            yield from value_paths(value, f"{prefix}{key}.")


def _comments(values: str) -> dict[str, str]:
    """Returns the comments above the keys, keyed by the dotted path of each key."""
    found: dict[str, str] = {}
    above: list[str] = []
    keys: list[tuple[int, str]] = []
    for line in values.splitlines():
        if comment := re.fullmatch(r" *# ?(.*)", line):
            above.append(comment[1])
            continue
        if key := re.match(r"( *)([\w-]+):", line):
            keys = [k for k in keys if k[0] < len(key[1])] + [(len(key[1]), key[2])]
            if above:
                found[".".join(name for _, name in keys)] = " ".join(above)
        above = []
    return found
