"""`oarlock-operator`: reads its settings (`OARLOCK_OPERATOR_*`) and starts; a sentence says what keeps it from that.

Nothing is imported here that needs the extra `operator`, so that its absence can be explained.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import signal
import sys
from importlib.metadata import version

import structlog
from pydantic import ValidationError

from oarlock import stdio

from . import logs
from .settings import PREFIX, CannotStart, MustRestart, Settings

EXTRA = ("cronsim", "kopf", "kubernetes", "yaml")
"""What the extra installs, by the names that are imported."""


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
    for number in (signal.SIGTERM, signal.SIGINT):  # without a handler, a container's first process is deaf to them
        signal.signal(number, lambda *_: sys.exit())
    stdio.write_in_background()
    parser = argparse.ArgumentParser(prog="oarlock-operator", description="Runs RaftClusters on Kubernetes.")
    parser.add_argument("--version", action="version", version=f"oarlock-operator {version('oarlock')}")
    parser.parse_args()
    try:
        settings = Settings()
    except ValidationError as error:
        wrong = [f"{PREFIX}{str(one['loc'][0]).upper()}={one['input']}: {one['msg']}" for one in error.errors()]
        parser.error("; ".join(wrong))
    logs.configure(settings.log_level, settings.log_format)
    try:
        with contextlib.suppress(asyncio.CancelledError):  # it was told to end
            asyncio.run(_run(settings))
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in EXTRA:
            raise
        sys.exit(
            f"oarlock-operator: the package {error.name} is missing, which Oarlock's extra `operator` brings. "
            "Install it from a checkout: pip install '.[operator]'"
        )
    except CannotStart as error:
        sys.exit(f"oarlock-operator: {error}")


if __name__ == "__main__":
    main()
