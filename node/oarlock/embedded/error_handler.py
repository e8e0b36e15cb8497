"""An error as an answer of the host program, in the shape that the members' own API gives it.

app.add_exception_handler(oarlock.Error, oarlock.problem)
"""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from oarlock.api.framework.app_factory import problem_response
from oarlock.api.http.errors import ApiError
from oarlock.errors import Error


async def problem(request: Request, error: Exception) -> Response:
    if not isinstance(error, Error):
        raise error
    response = ApiError(
        error.code, error.message, status=error.status, retryable=error.retryable, outcome=error.outcome
    )
    return problem_response(response)
