"""Formats the output of `--help`.

Typer's own page shows a value after each flag, and its table leaves little space for the descriptions. This page has
two columns. Its rows are the same records from which the command reference is generated.
"""

import inspect
import shutil
import textwrap
from collections.abc import Iterator, Sequence
from typing import Any

import typer

from oarlock.cli.parameters import DURATION, is_duration

MAX_WIDTH = 120
NAME_WIDTH = 24  # A longer name gets a line of its own.
DURATION_FORMS = (
    f"A {DURATION} has the units ms, s, m, h, d or w, as in 90s or 1h30m. A number without a unit is in seconds"
)


def help_page(command: Any, ctx: Any) -> str:
    width = max(50, min(shutil.get_terminal_size().columns, MAX_WIDTH)) - 1
    parts = [f"{_heading('Usage')} {' '.join((ctx.command_path, *command.collect_usage_pieces(ctx)))}"]
    parts += _description(inspect.cleandoc(command.help or ""), width)
    for title, rows in _sections(command, ctx).items():
        parts.append("\n".join((_heading(title), *_rows(rows, width))))
    parts += [_wrapped(note, width) for note in (_duration_note(command), command.epilog) if note]
    return "\n\n".join(parts)


def _heading(title: str) -> str:
    return typer.style(f"{title}:", bold=True)


def _wrapped(text: str, width: int) -> str:
    return textwrap.fill(" ".join(text.split()), width, break_on_hyphens=False, break_long_words=False)


def _description(text: str, width: int) -> list[str]:
    """Wraps the paragraphs. Indented paragraphs are examples, which stay unwrapped so that they can be copied."""
    parts: list[str] = []
    for paragraph in text.split("\n\n"):
        if parts and paragraph.startswith("  "):
            parts[-1] += "\n" + paragraph.replace("\n", " \\\n")
        else:
            parts.append(_wrapped(paragraph, width))
    return parts


def _sections(command: Any, ctx: Any) -> dict[str, list[tuple[str, str]]]:
    sections: dict[str, list[tuple[str, str]]] = {}
    for name, child in getattr(command, "commands", {}).items():
        summary = inspect.cleandoc(child.help).partition("\n\n")[0]
        sections.setdefault(_panel(child) or "Commands", []).append((name, summary))
    sections |= {"Arguments": [], "Options": []}
    for parameter in command.get_params(ctx):
        if record := parameter.get_help_record(ctx):
            connects = parameter.opts[0] in ctx.find_root().command.connection_options
            title = "Connection options" if connects else f"{parameter.param_type_name.title()}s"
            sections.setdefault(_panel(parameter) or title, []).append(record)
    return {title: rows for title, rows in sections.items() if rows}


def _panel(item: Any) -> str:
    return item.rich_help_panel if isinstance(item.rich_help_panel, str) else ""


def _rows(rows: Sequence[tuple[str, str]], width: int) -> Iterator[str]:
    column = max((len(name) for name, _ in rows if len(name) <= NAME_WIDTH), default=NAME_WIDTH)
    for name, text in rows:
        if len(name) > column:
            yield f"  {name}"
            name = ""
        for line in _wrapped(text, width - column - 4).split("\n"):
            yield f"  {name:{column}}  {line}"
            name = ""


def _duration_note(command: Any) -> str:
    names = [parameter.name for parameter in command.params if is_duration(parameter)]
    if any(name.endswith("_ms") for name in names):
        return f"{DURATION_FORMS}, or in milliseconds if the option's name ends in -ms."
    return f"{DURATION_FORMS}." if names else ""
