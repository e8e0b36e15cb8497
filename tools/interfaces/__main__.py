"""Fails if a released interface has disappeared or narrowed."""

from __future__ import annotations

import argparse
import sys
import tomllib
from itertools import chain, takewhile
from pathlib import Path

from tools.interfaces import charts, commands, items, python_api, routes
from tools.interfaces.comparison import find_breaks
from tools.versions import VERSION

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
ADVICE = "Keep the released form working. If a change is compatible or permitted, see tools/interfaces/accepted.toml."


def describe() -> items.Items:
    parts = (charts.describe(ROOT / "charts"), commands.describe(ROOT), routes.describe(), python_api.describe())
    return items.collect(chain(*parts))


def check(directory: Path, current: items.Items) -> list[str]:
    """Returns the breaks that were not accepted with a reason, and the accepted breaks that no longer exist."""
    _, released = items.parse((directory / "released.txt").read_text())
    accepted = tomllib.loads((directory / "accepted.toml").read_text())
    breaks = list(find_breaks(released, current))
    unused = [f"accepted.toml has an unused entry, so delete it: {line}" for line in accepted if line not in breaks]
    return [line for line in breaks if not accepted.get(line)] + unused


def record(directory: Path, current: items.Items, version: str) -> list[str]:
    """Replaces the list and clears the accepted breaks, or returns the problems that prevent this."""
    released, accepted = directory / "released.txt", directory / "accepted.toml"
    if items.parse(released.read_text())[0] == version:
        return [f"Release {version} has already been recorded. Set the new version first."]
    if problems := check(directory, current):
        return problems
    released.write_text(items.render(version, current))
    lines = accepted.read_text().splitlines(keepends=True)
    accepted.write_text("".join(takewhile(lambda line: line.startswith("#"), lines)))
    return []


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.interfaces", description=__doc__)
    parser.add_argument("--record", action="store_true", help="record the interfaces of a new release")
    problems = record(HERE, describe(), VERSION) if parser.parse_args().record else check(HERE, describe())
    if problems:
        sys.exit("\n".join([*problems, ADVICE]))


if __name__ == "__main__":
    main()
