"""Fetches the cluster overview or the load from the first member that provides it."""

from collections.abc import Callable, Iterator
from typing import Final

import httpx
import msgspec

from oarlock.cli.command_client import CommandClient
from oarlock.cli.endpoint_survey import survey
from oarlock.client import diagnostics
from oarlock.client.cluster_identity import KEEP_ONE_CLUSTER, SEVERAL_CLUSTERS, describe_split
from oarlock.cluster.problems import MEMBER_DATA_LOST
from oarlock.errors import CallError
from oarlock.wire.admin_models import State
from oarlock.wire.load_models import LoadResponse
from oarlock.wire.overview_models import OverviewProblem, OverviewResponse

TIMEOUT_SECONDS: Final = 5.0  # A member responds within about four seconds, even if its peers do not.


class ClusterSource:
    """Fetches reports from one member, and switches to another member only after a failure.

    Each member records its own data for the charts, so the charts would show a different history after each switch.
    """

    def __init__(self, client: CommandClient) -> None:
        self._client, self._urls = client, client.urls

    def overview(self, after: int | None = None) -> OverviewResponse:
        """Fetches the cluster overview. To wait for a newer one, pass the previous `time_ms` as `after`.

        The overview of a member that is Idle, is removed or has lost its configuration is only the last resort.
        """
        query = {} if after is None else {"after": after}
        overviews = []
        for overview in self._responses("overview", query, OverviewResponse.model_validate_json):
            overviews.append(overview)
            if _is_from_member(overview):
                break
        else:
            overview = next(filter(_reports_lost_data, overviews), overview)
        split = describe_split(survey(self._client.connection, self._urls, "/v1/status"))
        return _with_split(overview, split) if split else overview

    def load(self, seconds: int) -> LoadResponse:
        return next(self._responses("load", {"seconds": seconds}, msgspec.json.Decoder(LoadResponse).decode))

    def _responses[T](self, api: str, query: dict[str, int], parse: Callable[[bytes], T]) -> Iterator[T]:
        """Yields the response of each endpoint that provides one. The next call starts where this call was left.

        Raises CallError if every endpoint fails. If a member returned an error response, that error is raised rather
        than a connection error, because it is more likely to name the cause.
        """
        if set(urls := self._client.urls) != set(self._urls):
            self._urls = urls
        errors: list[CallError] = []
        for url in list(self._urls):
            try:
                yield self._fetch_from(url, api, query, parse)
            except CallError as error:
                errors.append(error)
            self._urls.append(self._urls.pop(0))
        if len(errors) == len(self._urls):
            raise next((error for error in errors if error.problem), errors[0])

    def _fetch_from[T](self, url: str, api: str, query: dict[str, int], parse: Callable[[bytes], T]) -> T:
        try:
            with self._client.connection(TIMEOUT_SECONDS) as http:
                response = http.get(f"{url}/v1/{api}", params=query)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            raise diagnostics.connect_failed(url, error) from None
        except httpx.HTTPError as error:
            raise diagnostics.no_response(url, error) from None
        diagnostics.check_port(url, response)
        if not response.is_success:
            raise diagnostics.call_error(response, write=False, url=url)
        try:
            return parse(response.content)
        except ValueError, msgspec.DecodeError:
            raise diagnostics.foreign_server(url, response, write=False) from None


def _is_from_member(overview: OverviewResponse) -> bool:
    is_removed = any(member.id == overview.seen_by and member.state == State.REMOVED for member in overview.members)
    knows_voters = any(member.voter for member in overview.members)
    return overview.cluster_id is not None and knows_voters and not is_removed


def _reports_lost_data(overview: OverviewResponse) -> bool:
    return any(problem.code == MEMBER_DATA_LOST.name for problem in overview.problems)


def _with_split(overview: OverviewResponse, split: str) -> OverviewResponse:
    """Adds the problem that the endpoints belong to several clusters, each of which may consider itself healthy."""
    problem = OverviewProblem(
        code="several_clusters",
        severity="critical",
        member=None,
        summary=SEVERAL_CLUSTERS.capitalize(),
        detail=f"The clusters are {split}.",
        runbook="docs/runbook.md#lost-disks-and-volumes",
        remedy=KEEP_ONE_CLUSTER,
    )
    verdict = overview.verdict.model_copy(update={"level": "critical", "text": f"Inconsistent: {SEVERAL_CLUSTERS}"})
    return overview.model_copy(update={"verdict": verdict, "problems": [problem, *overview.problems]})
