"""Defines the command group `oarlock machine`."""

import typer

from oarlock.cli.command_base import OutputCommand
from oarlock.cli.machine import timers as machine_timers
from oarlock.cli.machine.check import check

app = typer.Typer(help="Check and operate a custom state machine.", no_args_is_help=True)
app.command("check", cls=OutputCommand)(check)
app.add_typer(machine_timers.app, name="timers")
