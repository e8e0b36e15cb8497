"""Fetches the cluster overview from the first member that provides it."""

from __future__ import annotations

from typing import Final

import httpx
from pydantic import ValidationError

from oarlock.client import diagnostics
from oarlock.client.command_client import CommandClient
from oarlock.errors import CallError
from oarlock.wire.admin_models import State
from oarlock.wire.overview_models import OverviewResponse

TIMEOUT_SECONDS: Final = 5.0  # A member responds within three seconds, even if its peers do not.


class OverviewSource:
    """Fetches the cluster overview from one member, and switches to another member only after a failure.

    Each member records its own data for the charts, so the charts would show a different history after each switch.
    """

    def __init__(self, client: CommandClient, urls: list[str]) -> None:
        self._client, self._urls = client, list(urls)

    def fetch(self, after: int | None = None) -> OverviewResponse:
        """Fetches the cluster overview. To wait for a newer one, pass the previous `time_ms` as `after`.

        The overview of a removed member is returned only if no other endpoint provides an overview.

        Raises CallError if every endpoint fails. If a member returned an error response, that error is raised rather
        than a connection error, because it is more likely to name the cause.
        """
        errors: list[CallError] = []
        overview = None
        for url in list(self._urls):
            try:
                overview = self._fetch_from(url, after)
            except CallError as error:
                errors.append(error)
            else:
                if not any(
                    member.id == overview.seen_by and member.state == State.REMOVED for member in overview.members
                ):
                    break
            self._urls.append(self._urls.pop(0))
        if overview is not None:
            return overview
        raise next((error for error in errors if error.problem), errors[0])

    def _fetch_from(self, url: str, after: int | None) -> OverviewResponse:
        try:
            with self._client.connection(TIMEOUT_SECONDS) as http:
                response = http.get(f"{url}/v1/overview", params={} if after is None else {"after": after})
                if response.status_code == 404 and "oarlock-member" in http.get(f"{url}/v1/status").headers:
                    reason = (
                        f"{url} runs a release without the overview API; upgrade it, or use `oarlock member status`"
                    )
                    raise CallError(reason, problem=diagnostics.problem_of(response))
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            raise diagnostics.connect_failed(url, error) from None
        except httpx.HTTPError as error:
            raise diagnostics.no_response(url, error) from None
        diagnostics.check_port(url, response)
        if not response.is_success:
            raise diagnostics.call_error(response, write=False, url=url)
        try:
            return OverviewResponse.model_validate_json(response.content)
        except ValidationError:
            raise diagnostics.foreign_server(url, response, write=False) from None
