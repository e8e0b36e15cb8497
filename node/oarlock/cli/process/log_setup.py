"""Configures a member's structured log, which has one event per line on stderr, in JSON or console format.

Control characters in values are escaped.
"""

import logging
import sys
from enum import StrEnum
from typing import TYPE_CHECKING

from oarlock.base.stdio import escape_values

if TYPE_CHECKING:
    from structlog.typing import EventDict, Processor


class LogFormat(StrEnum):
    JSON = "json"
    CONSOLE = "console"


class LogLevel(StrEnum):
    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


QUIET = {"uvicorn": logging.ERROR, "httpx": logging.WARNING, "httpcore": logging.WARNING, "asyncio": logging.WARNING}
"""The minimum log levels for some libraries. With more verbose levels, client requests could flood the log."""


def configure(format_: LogFormat, level: LogLevel, **constant_fields: str) -> None:
    """Sends structlog and the standard library's logging to stderr. Adds `constant_fields` to every line."""
    # structlog would import rich and pygments for tracebacks that this log does not use. A user's class may need rich.
    sys.modules.setdefault("rich", None)  # type: ignore[arg-type]
    try:
        import structlog  # It is imported here because only `serve` writes a log.
    finally:
        if sys.modules.get("rich") is None:
            del sys.modules["rich"]

    shared: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _field_adder(constant_fields),
        structlog.processors.format_exc_info,  # The console renderer's own tracebacks would show local variables.
    ]
    if format_ is LogFormat.JSON:
        renderer: Processor = structlog.processors.JSONRenderer()
    else:
        shared.append(escape_values)
        renderer = structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    number = logging.getLevelNamesMapping()[level.upper()]
    structlog.configure(
        processors=[*shared, renderer],
        wrapper_class=structlog.make_filtering_bound_logger(number),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, renderer],
        )
    )
    root = logging.getLogger()
    root.handlers = [handler]
    root.setLevel(number)
    for name, quiet in QUIET.items():
        logging.getLogger(name).setLevel(max(number, quiet))
    # After a pause, uvloop would log this warning for the reply to each buffered heartbeat.
    logging.getLogger("asyncio").addFilter(lambda record: record.msg != "SSL connection is closed")


def _field_adder(constant_fields: dict[str, str]) -> Processor:
    def add(logger: object, method: str, event: EventDict) -> EventDict:
        for key, value in constant_fields.items():
            event.setdefault(key, value)
        return event

    return add
