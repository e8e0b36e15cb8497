"""Implements `oarlock health`, which turns the members' `/readyz` and the overview's verdict into an exit code.

Invariants:
* The exit code is 0 only if every endpoint has passed in the same round. A missing or foreign response never passes.
* The verdict alone is not sufficient, because it can be seconds old. `/readyz` confirms the quorum with a read.
* A round ends after `--timeout`, even if a DNS lookup or a response never finishes.
"""

import contextlib
import json
import re
import threading
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, NamedTuple

import httpx
import typer

from oarlock.base.stdio import printable
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect, create_client, split_endpoints
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import FAILED, UNKNOWN, CommandError, Output, print_note, print_result
from oarlock.cli.redaction import redacted, without_credentials
from oarlock.client import diagnostics
from oarlock.client.cluster_identity import SEVERAL_CLUSTERS, describe_split
from oarlock.cluster.problems import OPEN_CLUSTER
from oarlock.errors import CallError, WrongEndpoint

if TYPE_CHECKING:
    from oarlock.wire.overview_models import OverviewProblem, OverviewResponse, Verdict

PAUSE_SECONDS = 0.5
_LEVELS = ("healthy", "warning", "critical")
_EXPLANATIONS = {
    "no_leader": "the member reaches no leader with a quorum",
    "timeout": "a read has timed out, because the member is behind or reaches no leader with a quorum",
    "not supported for learner": "the member is a learner",
}


class Check(NamedTuple):
    """The result for one endpoint. `failure` is a sentence that names the endpoint, or empty if it has passed."""

    failure: str
    overview: OverviewResponse | None = None


class Report(NamedTuple):
    checks: dict[str, Check]

    @property
    def verdict(self) -> Verdict | None:
        """The worst verdict. Members that are not ready count only if no member is, because they may be cut off."""
        checks = [check for check in self.checks.values() if not check.failure] or self.checks.values()
        verdicts = [check.overview.verdict for check in checks if check.overview is not None]
        return max(verdicts, key=lambda verdict: _LEVELS.index(verdict.level), default=None)

    @property
    def open_cluster(self) -> OverviewProblem | None:
        """The report that the cluster serves anonymous clients. It does not fail the check."""
        problems = (problem for check in self.checks.values() if check.overview for problem in check.overview.problems)
        return next((problem for problem in problems if problem.code == OPEN_CLUSTER.name), None)

    @property
    def failure(self) -> str:
        """A summary of why the check has failed, or an empty string if it has passed."""
        clusters = {without_credentials(url): c.overview.cluster_id for url, c in self.checks.items() if c.overview}
        if split := describe_split(clusters):
            return f"Inconsistent: {SEVERAL_CLUSTERS}: {split}"
        if (verdict := self.verdict) is not None and verdict.level != "healthy":
            return verdict.text
        failed = sum(bool(check.failure) for check in self.checks.values())
        return f"Not ready: {failed} of {len(self.checks)} endpoints failed the check" if failed else ""


def health(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    token: ClientTokenOption = None,
    ready: Annotated[
        bool,
        typer.Option(
            "--ready",
            help="Check only that every endpoint is ready, and ignore the rest of the cluster. This needs no token, and"
            " also works on the metrics port.",
        ),
    ] = False,
    wait: Annotated[float, typer.Option(min=0.0, help="Repeat the check until it passes, for up to this time.")] = 0.0,
    timeout: Annotated[float, typer.Option(min=1.0, max=3600.0, help="Timeout for each check.")] = 10.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Check the cluster's health, and report it in the exit code.

    The check passes if every endpoint is ready, and reports the verdict Healthy for the same cluster. A member is ready
    if it is a voter that can serve a linearizable read, which needs a quorum. The verdict is the first line of
    `oarlock top`. If authentication is enabled, any valid client token is sufficient. An open cluster gets a
    warning on stderr, unless its owner has opted out of authentication.

    The exit code is 0 if the check passes. It is 1 if an endpoint is unreachable or not ready, or if the cluster is
    degraded. It is 2 for a usage error, and 3 if a wrong URL, certificate or token prevents the check.

    Examples:

      oarlock health

      oarlock health --ready --wait 5m -e 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379
    """
    deadline = time.monotonic() + wait
    try:
        urls = split_endpoints(endpoint) if endpoint else create_client((), token).urls
        with contextlib.ExitStack() as stack:
            clients = {url: stack.enter_context(connect([url], token)) for url in urls}
            while (report := _check_all(clients, timeout, with_overview=not ready)).failure:
                if time.monotonic() + PAUSE_SECONDS > deadline:
                    break
                time.sleep(PAUSE_SECONDS)
    except CallError as error:
        if error.reason == "usage":
            raise
        text = f"the health cannot be checked: {error}"
        raise CommandError(text, UNKNOWN, reason=error.reason, problem=error.problem) from None
    print_result(_format(report, output))
    if (problem := report.open_cluster) is not None:
        print_note(f"warning: {problem.summary}. {problem.detail} {problem.remedy}")
    if report.failure:
        raise typer.Exit(FAILED)


def _format(report: Report, output: Output) -> str:
    summary = report.failure or (report.verdict.text if report.verdict is not None else "Ready")
    failures = {without_credentials(url): redacted(check.failure) for url, check in report.checks.items()}
    if output is Output.JSON:
        endpoints = [{"url": url, "ok": not failure, "failure": failure or None} for url, failure in failures.items()]
        return json.dumps({"ok": not report.failure, "summary": summary, "endpoints": endpoints})
    return "\n".join(map(printable, (summary, *(failure or f"{url} is ready" for url, failure in failures.items()))))


def _check_all(clients: Mapping[str, CommandClient], seconds: float, *, with_overview: bool) -> Report:
    """Checks all endpoints concurrently. Raises CallError if the command's own settings prevent a check."""
    checks = {url: Check(f"{url} did not respond within {seconds:g} s") for url in clients}
    errors: list[Exception] = []

    def run(url: str) -> None:
        try:
            checks[url] = _check(clients[url], url, seconds, with_overview=with_overview)
        except Exception as error:
            errors.append(error)

    deadline = time.monotonic() + seconds
    threads = [threading.Thread(target=run, args=(url,), daemon=True) for url in clients]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(deadline - time.monotonic())
    if errors:
        raise errors[0]
    return Report(dict(checks))


def _check(client: CommandClient, url: str, seconds: float, *, with_overview: bool) -> Check:
    failure = ""
    try:
        failure = _probe(client, url, seconds)
        if not with_overview:
            return Check(failure)
        from oarlock.cli.top.source import ClusterSource  # This imports pydantic, which --ready does not need.

        return Check(failure, ClusterSource(client).overview())
    except CallError as error:
        # A member that is not ready may be unable to verify a valid token.
        if not failure and (isinstance(error, WrongEndpoint) or error.problem.get("status") in (400, 401, 403, 404)):
            raise
        return Check(failure or str(error))


def _probe(client: CommandClient, url: str, seconds: float) -> str:
    """Returns why the member is not ready, or an empty string if it is ready. Raises CallError."""
    try:
        with client.connection(seconds) as http:
            response = http.get(f"{url}/readyz?verbose")
    except (httpx.ConnectError, httpx.ConnectTimeout) as error:
        raise diagnostics.connect_failed(url, error) from None
    except httpx.HTTPError as error:
        raise diagnostics.no_response(url, error) from None
    if response.status_code == 200 and "[+]linearizable_read ok" in response.text.splitlines():
        return ""
    if reasons := re.findall(r"^\[-\]\w+ failed: (?:the member is not ready; )?(.*)", response.text, re.MULTILINE):
        return f"{url} is not ready: " + "; ".join(_EXPLANATIONS.get(why, why) for why in dict.fromkeys(reasons))
    diagnostics.check_port(url, response)
    raise diagnostics.call_error(response, write=False, url=url)
