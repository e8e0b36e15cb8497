"""Prints the events of a development cluster."""

from collections.abc import Iterable
from datetime import datetime

import typer

from oarlock.base.stdio import printable


def show(text: str, details: Iterable[str] = ()) -> None:
    """Prints `text` with the time, and each line of `details` indented below it. Control characters are escaped."""
    lines = [f"{datetime.now().astimezone():%H:%M:%S}  {text}", *(f"{'':12}{line}" for line in details)]
    typer.echo("\n".join(map(printable, lines)))
