"""Writes a member's log events. Each event consists of a name and key-value fields, rather than a sentence.

docs/reference/log-events.md lists the events.

Events go to structlog if the program has configured it. Otherwise, they go to the standard library's logger `oarlock`.
An embedded member therefore follows the logging configuration of the program that embeds it.
"""

import logging
import sys
import traceback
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
        """Logs an error with the traceback of the exception that is being handled."""
        _write("error", event, {"exc_info": sys.exception(), **values})


def _write(level: str, event: str, values: dict[str, Any]) -> None:
    error = values.get("exc_info")
    if error is not None and issubclass(type(error), BaseException) and not _can_format(error):
        frames = "".join(traceback.format_tb(BaseException.__getattribute__(error, "__traceback__")))
        values["exception"] = f"{frames}{type(error).__name__} (the exception cannot be formatted)"
        del values["exc_info"]
    if structlog.is_configured():
        getattr(structlog.get_logger(), level)(event, **values)
        return
    exc_info = values.pop("exc_info", None)
    message = f"{event} {_PLAIN(None, level, values)}" if values else event
    _logger.log(logging.getLevelNamesMapping()[level.upper()], "%s", message, exc_info=exc_info)


def _can_format(error: BaseException) -> bool:
    """Returns False if the methods of an exception, which may be user code, fail when the exception is logged."""
    try:
        "".join(traceback.format_exception(error)).encode()
        return bool(error)  # The loggers omit an exception that is false.
    except BaseException:
        return False


log = EventLogger()
