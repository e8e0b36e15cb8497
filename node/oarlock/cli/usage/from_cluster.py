"""Fetches the size of the store by prefix from the first member that provides it.

The request has no time limit, because the member sends a line of progress every second.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import httpx
import msgspec

from oarlock.cli.command_client import CommandClient
from oarlock.cli.output import print_note
from oarlock.cli.safe_text import words
from oarlock.client import diagnostics
from oarlock.client.encoding import query_of
from oarlock.errors import CallError, WrongEndpoint
from oarlock.wire.usage_models import UsageProgress, UsageResponse

_NDJSON: Final = "application/x-ndjson"
_LINES_PER_NOTE: Final = 3


def cluster_usage(client: CommandClient, parameters: Mapping[str, str]) -> UsageResponse:
    """Raises CallError. If every endpoint fails, a member's error is preferred to a connection error."""
    errors: list[CallError] = []
    for url in client.ordered_urls():
        try:
            return _fetch_from(client, url, parameters)
        except WrongEndpoint:
            raise
        except CallError as error:
            if error.problem.get("status") in (400, 401, 403):  # Every member would return the same error.
                raise
            errors.append(error)
    raise next((error for error in errors if error.problem), errors[0])


def _fetch_from(client: CommandClient, url: str, parameters: Mapping[str, str]) -> UsageResponse:
    try:
        with client.connection() as http:
            with http.stream("GET", f"{url}/v1/usage{query_of(parameters)}", headers={"accept": _NDJSON}) as response:
                if response.is_success and response.headers.get("content-type", "").startswith(_NDJSON):
                    return _read_lines(url, response)
                response.read()
            raise _explain(http, url, response)
    except (httpx.ConnectError, httpx.ConnectTimeout) as error:
        raise diagnostics.connect_failed(url, error) from None
    except httpx.HTTPError as error:
        raise diagnostics.no_response(url, error) from None
    except httpx.InvalidURL as error:
        raise CallError(f"an argument cannot be sent to {url}: {error}", reason="usage") from None
    except msgspec.DecodeError as error:
        raise WrongEndpoint(f"{url} did not respond like an Oarlock member: {error}", reason="wrong_url") from None


def _read_lines(url: str, response: httpx.Response) -> UsageResponse:
    rest, progress_lines = b"", 0
    for chunk in response.iter_bytes():  # `iter_lines` would also split a key at a Unicode line separator.
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            message = msgspec.json.decode(line, type=dict[str, Any])
            if "code" in message:
                raise CallError(f"{url}: {message.get('detail')} ({message['code']})", problem=message)
            if "scanned" not in message:
                return msgspec.convert(message, UsageResponse)
            progress_lines += 1
            if not progress_lines % _LINES_PER_NOTE:
                print_note(f"scanning the store: {msgspec.convert(message, UsageProgress).scanned:,} changes so far")
    raise CallError(
        f"{url} ended its response before the scan was complete; check that member's log", reason="no_answer"
    )


def _explain(http: httpx.Client, url: str, response: httpx.Response) -> CallError:
    problem = diagnostics.problem_of(response)
    diagnostics.check_port(url, response)
    error = diagnostics.call_error(response, write=False, url=url)
    if problem["code"] == "forbidden":
        with suppress(httpx.HTTPError, ValueError, LookupError):
            if readable := words(http.get(f"{url}/v1/permissions").json()["read"]):
                return CallError(f"{error}. Name a prefix that this token may read: {readable}", problem=problem)
    return error
