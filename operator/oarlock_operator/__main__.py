"""The `oarlock-operator` command, which reads its settings (`OARLOCK_OPERATOR_*`) and starts the operator.

This module imports nothing from the `operator` extra at the top level, so that the command can print an explanation
instead of a traceback if the extra is not installed.
"""

import argparse
import asyncio
import contextlib
import os
import signal
import sys

import structlog
from pydantic import ValidationError

from oarlock.base import stdio
from oarlock.version import __version__

from . import logs
from .settings import PREFIX, CannotStart, MustRestart, Settings

EXTRA = ("cronsim", "kopf", "kubernetes", "yaml")
"""The import names of the packages that the `operator` extra installs."""


log = structlog.get_logger(__name__)


async def _run(settings: Settings) -> None:
    from .manager.main import operate

    try:
        await operate(settings)
    except MustRestart as error:
        log.error("operator_restarting", why=str(error), exc_info=error.__cause__)
        stdio.flush()
        os._exit(1)  # asyncio.run would wait forever for the tasks that kopf leaves behind


def main() -> None:
    for number in (signal.SIGTERM, signal.SIGINT):  # PID 1 in a container ignores signals that have no handler
        signal.signal(number, lambda *_: sys.exit())
    stdio.write_in_background()
    parser = argparse.ArgumentParser(prog="oarlock-operator", description="Runs RaftClusters on Kubernetes.")
    parser.add_argument("--version", action="version", version=f"oarlock-operator {__version__}")
    parser.parse_args()
    try:
        settings = Settings()
    except ValidationError as error:
        problems = [
            f"{PREFIX}{str(detail['loc'][0]).upper()}={detail['input']}: {detail['msg']}" for detail in error.errors()
        ]
        parser.error("; ".join(problems))
    except ValueError as error:  # A setting that takes JSON cannot be parsed.
        parser.error(f"{error}: set it to valid JSON")
    logs.configure(settings.log_level, settings.log_format)
    try:
        with contextlib.suppress(asyncio.CancelledError):  # cancelled by SIGTERM or SIGINT
            asyncio.run(_run(settings))
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in EXTRA:
            raise
        sys.exit(
            f"oarlock-operator: the package {error.name} is not installed. It is part of Oarlock's `operator` extra, "
            "which you can install from a checkout with: pip install '.[operator]'"
        )
    except CannotStart as error:
        sys.exit(f"oarlock-operator: {error}")


if __name__ == "__main__":
    main()
