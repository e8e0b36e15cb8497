"""Log lines of members: an event's name and values, never a sentence (docs/runbook.md has them all).

They go where the program's structlog sends them. Where nobody has set that up, as in a program that embeds a member,
they go to the standard library's logger `oarlock`: its owner decides what becomes of them.
"""

from __future__ import annotations

import logging
from typing import Any

import structlog

_logger = logging.getLogger("oarlock")
_PLAIN = structlog.processors.KeyValueRenderer()


class EventLogger:
    def debug(self, event: str, **values: Any) -> None:
        _write("debug", event, values)

    def info(self, event: str, **values: Any) -> None:
        _write("info", event, values)

    def warning(self, event: str, **values: Any) -> None:
        _write("warning", event, values)

    def error(self, event: str, **values: Any) -> None:
        _write("error", event, values)

    def critical(self, event: str, **values: Any) -> None:
        _write("critical", event, values)

    def exception(self, event: str, **values: Any) -> None:
        """Within an `except`: with its traceback."""
        _write("error", event, {"exc_info": True, **values})


def _write(level: str, event: str, values: dict[str, Any]) -> None:
    if structlog.is_configured():
        getattr(structlog.get_logger(), level)(event, **values)
        return
    exc_info = values.pop("exc_info", None)
    said = f"{event} {_PLAIN(None, level, values)}" if values else event
    _logger.log(logging.getLevelNamesMapping()[level.upper()], "%s", said, exc_info=exc_info)


log = EventLogger()
