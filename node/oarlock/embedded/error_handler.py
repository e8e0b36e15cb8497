"""Converts `oarlock.Error` to an HTTP response of the host application, in the format of Oarlock's own API."""

from __future__ import annotations

import time

from starlette.requests import Request
from starlette.responses import Response

from oarlock.api.framework.app_factory import problem_response
from oarlock.api.http.errors import ApiError
from oarlock.errors import Error, Rejected
from oarlock.typed.user_errors import plain_rejection, retry_after_ms


async def problem(request: Request, error: Exception) -> Response:
    """A FastAPI or Starlette exception handler that returns an `Error` as problem details (RFC 9457).

        app.add_exception_handler(oarlock.Error, oarlock.problem)

    The response has the error's HTTP status. Its JSON body includes `code`, `detail`, `retryable` and `outcome`. Any
    other exception is raised again.
    """
    if not isinstance(error, Error):
        raise error
    pause_ms = retry_after_ms(error, time.time())
    extra = {"retry_after_seconds": pause_ms / 1000} if pause_ms else None
    if isinstance(error, Rejected):  # A query may raise a subclass that lacks some attributes.
        error = plain_rejection(error)
    response = ApiError(
        error.code, error.message, status=error.status, retryable=error.retryable, outcome=error.outcome, extra=extra
    )
    return problem_response(response)
