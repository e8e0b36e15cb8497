"""Defines the option --keep-revisions, which `oarlock serve` and `oarlock dev` share."""

import re
from typing import Annotated

import typer

from oarlock.cli.output import USAGE, CommandError

KEEP_REVISIONS_VARIABLE = "OARLOCK_KEEP_REVISIONS"
KEEP_REVISIONS_HELP = (
    "Number of recent revisions to keep in addition to the last five minutes of history. With the value 'all', clients"
    " must compact the history themselves. With a number, fewer revisions are kept if the history exceeds its size"
    " limit. With any value, only the last five minutes are kept if a member's disk is too small."
)

KeepRevisions = Annotated[str, typer.Option(envvar=KEEP_REVISIONS_VARIABLE, metavar="N", help=KEEP_REVISIONS_HELP)]


def parse_keep_revisions(text: str) -> int | None:
    """Returns the number of revisions, or None for `all`. Raises CommandError."""
    if text == "all":
        return None
    if not re.fullmatch(r"[0-9]{1,18}", text):
        raise CommandError(f"--keep-revisions must be a number of revisions or `all`, but it is {text!r}", USAGE)
    return int(text)
