"""Implements `oarlock snapshot salvage`, which makes a backup from the readable part of a damaged state."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Annotated

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note, print_result
from oarlock.cli.safe_text import json_field, text_field


def salvage(
    source: Annotated[
        Path,
        typer.Argument(
            help="Data directory of a stopped member, or a damaged backup.", exists=True, show_default=False
        ),
    ],
    file: Annotated[Path, typer.Argument(help="Backup file to create.", show_default=False)],
    output: OutputOption = Output.TEXT,
) -> None:
    """Write a backup of everything that is readable in a damaged state, and list what is lost.

    Use this command only if no member and no backup is intact. It does not change the source. The backup has the
    current keys or rows, but no history. Its directory needs free space for twice the size of the data.

    Examples:

      oarlock snapshot salvage /var/lib/oarlock salvaged.snapshot
    """
    from oarlock.cli.salvage import salvage_backup  # Importing the state machine modules takes a third of a second.

    if str(file) == "-" or file.exists():
        raise CommandError(f"{file} cannot be used: name a file that does not exist yet", USAGE)
    if not (file.parent.is_dir() and os.access(file.parent, os.W_OK)):
        raise CommandError(f"{file} cannot be created: {file.parent} is not a writable directory", USAGE)
    lost: list[tuple[str, bytes]] = []
    report = salvage_backup(source, file, lambda kind, name: lost.append((kind, name)))
    if output is Output.JSON:
        losses = [{"kind": kind, **json_field("name", name)} for kind, name in lost]
        print_result(
            json.dumps({"keys": report.content.keys, "revision": report.head.revision, "lost": losses}, indent=2)
        )
    elif lost:
        print_result("\n".join(f"{kind}\t{text_field(name)}" for kind, name in lost))
    print_note(f"saved {report.content.keys} keys to {file}, and verified the backup; losses: {len(lost)}")
