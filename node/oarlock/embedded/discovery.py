"""Finds the cluster of an embedded member, and joins or bootstraps it.

A member with an empty data directory joins any cluster that it finds at the URLs in its `join` list. Two members must
not each bootstrap a cluster, so a member bootstraps in only two cases:

* The `join` list is empty.
* The member is first in the list, and every other member has reported that it does not belong to a cluster.

In both cases, none of these members may know of an earlier cluster (safety rule 16, cluster ID binding). The new
cluster rejects writes until it has as many voters as the list has members.

A member with `bootstrap=False`, which is the default if it has a token, never bootstraps. It stays Idle until an
administrator bootstraps a cluster, either on this member or on a different member.
"""

import asyncio
import secrets
from collections.abc import Callable, Sequence
from threading import Event

import httpx

from oarlock.admin_client.client import AdminClient, http_client
from oarlock.admin_client.first_member import check_no_known_cluster, member_to_bootstrap
from oarlock.admin_client.membership_edits import add_learners, member_of, update_urls
from oarlock.base.event_logging import log
from oarlock.base.shared_resource import SharedResource
from oarlock.client.diagnostics import CA_REMEDY
from oarlock.cluster.scope import address_of, scopes_differ
from oarlock.cluster.token import check_new_token
from oarlock.errors import CallError, WrongEndpoint
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.storage.identity import KnownCluster
from oarlock.wire.admin_models import MAX_VOTERS, State, StatusResponse

PAUSE_SECONDS = 0.5  # the first pause between attempts to find a cluster
MAX_PAUSE_SECONDS = 3.0  # The pause grows to this value, because the other members may be absent for days.
MISSING_SECONDS = 5.0  # A working member joins a new cluster within this time.
CHANGE_SECONDS = 30.0
JOIN_SECONDS = 3.0  # the limit for one attempt; attempts are repeated until the member stops
_REJECTIONS = ("member_refused", "address_taken", "tombstoned")


class Stopped(Exception):
    """The member is stopping, so the admin call in progress is abandoned."""


class _NotServed(CallError):
    """Nothing responds at the member's own URL. This is not an obstacle, because the port may still open."""


class _ShortToken(CallError):
    """The member would bootstrap a cluster, but its token is too short for a new cluster."""


def admin_of(urls: Sequence[str], client: httpx.Client, stop_event: Event | None = None) -> AdminClient:
    """Returns an admin client.

    Its calls block, so run them in a thread. The calls end soon after the event `stop_event` is set.
    """

    def check_stopped() -> None:
        if stop_event is not None and stop_event.is_set():
            raise Stopped

    seconds = CHANGE_SECONDS if stop_event is None else JOIN_SECONDS
    return AdminClient(
        urls, client, seconds, on_pause=check_stopped, on_waiting=lambda reason: log.info("leader_awaited", why=reason)
    )


def administer(urls: Sequence[str], node: Node, call: Callable[[AdminClient], object]) -> None:
    """Runs `call` with an admin client. This function blocks until `call` returns, so run it in a thread."""
    with _http_client(node, CHANGE_SECONDS) as client:
        call(admin_of(urls, client))


def _http_client(node: Node, seconds: float) -> httpx.Client:
    """Returns a client for the admin API that trusts the same CAs as the member's Raft connections."""
    return http_client(node.settings.token, seconds, node.transport.client.tls_context)


def explain(error: Exception) -> str:
    """Returns the message of an admin call's error, with a remedy for a program instead of the `oarlock` command."""
    return str(error).replace(CA_REMEDY, "Set `ca_file` of `Member` to the certificate of the CA that signed it")


class Discovery:
    """Joins one member to the cluster at `urls`. It stops trying when the event `stop_event` is set.

    If the latest attempt failed with an error that only an administrator can fix, `obstacle` describes that error.
    """

    def __init__(self, urls: Sequence[str], stop_event: Event, *, bootstrap: bool) -> None:
        self._urls, self._stop_event, self._bootstrap = urls, stop_event, bootstrap
        self.obstacle = ""
        self._error: CallError | RequestError | None = None  # of the latest attempt
        self._is_served = False

    @property
    def waiting_for(self) -> str:
        """Explains why the member has not joined yet."""
        if self.obstacle:
            return self.obstacle
        if isinstance(self._error, _NotServed):
            return str(self._error)
        if not self._bootstrap:
            reason = (
                "it does not have `bootstrap=True`, so it is waiting for `oarlock cluster bootstrap` or an existing"
                " cluster"
            )
        else:
            reason = "it is waiting for the other members in its `join` list" if self._urls else "it is still starting"
        return reason if self._error is None else f"{reason}; {explain(self._error)}"

    @property
    def has_failed(self) -> bool:
        """True if the latest attempt ended with an error."""
        return self._error is not None

    async def join(self, node: Node) -> bool:
        """Keeps trying to join or bootstrap a cluster, and returns True once the member belongs to one.

        Returns False if the event `stop_event` is set first.
        """
        node.bootstrap_guard.port_opened()  # The port may be open already.
        async with SharedResource(lambda: _http_client(node, JOIN_SECONDS)) as client:
            pause, logged, port_due_at = PAUSE_SECONDS, "", node.loop.time() + MISSING_SECONDS
            while not self._stop_event.is_set():
                try:
                    joined = await self._step(node, client)
                except (CallError, RequestError) as error:
                    self.obstacle, self._error = _obstacle(node, error), error
                    is_expected = isinstance(error, _NotServed) and node.loop.time() < port_due_at
                    if (why := self.obstacle or explain(error)) != logged and not is_expected:
                        logged = why
                        log.warning("join_delayed", why=logged)
                except Stopped:
                    break
                else:
                    self.obstacle, self._error = _obstacle(node, None), None
                    if joined:
                        return True
                await asyncio.sleep(pause)
                pause = min(pause * 1.2, MAX_PAUSE_SECONDS)
        return False

    async def report_missing_members(self, node: Node) -> None:
        """Logs the listed members for which a new cluster waits, until that cluster accepts writes."""
        logged: list[str] = []
        while not self._stop_event.is_set():
            await asyncio.sleep(MISSING_SECONDS)
            if (placed := node.status().placed) is None or not placed.configuration.min_voters:
                return
            joined = {address_of(voter.peer_url) for voter in placed.configuration.voters}
            if (missing := [url for url in self._urls if address_of(url) not in joined]) and missing != logged:
                logged = missing
                why = f"the new cluster rejects commands while it waits for {', '.join(missing)}"
                log.warning("join_delayed", why=f"{why}; check the log and the `url` of each missing member")

    async def _step(self, node: Node, client: SharedResource[httpx.Client]) -> bool:
        url, stop_event = node.settings.peer_url, self._stop_event

        def status_at(http: httpx.Client, peer: str) -> StatusResponse:
            return admin_of([peer], http, stop_event).status(peer)

        try:
            own_status = await client.run(status_at, url)
        except WrongEndpoint as error:
            raise WrongEndpoint(f"this member is not served at its own `url`: {error}") from None
        except CallError as error:
            raise _NotServed(
                f"it gets no response at its own `url`: {error}. Check that the program listens on that address and"
                " port. In a test without a server, use `oarlock.testing.isolated`"
            ) from None
        if own_status.node_id != node.node_id:
            raise WrongEndpoint(
                f"a different member, {own_status.node_id}, responds at {url}; give each member its own `url`"
            )
        if not self._is_served:  # The application may have opened the port long after it started the member.
            self._is_served = True
            node.bootstrap_guard.port_opened()
        if own_status.state is State.REPLAYING:
            return False
        if own_status.state is not State.IDLE:
            return await _update_own_url(own_status, client, stop_event)
        others = [other for other in self._urls if other != url]
        replies = await asyncio.gather(*(client.run(status_at, peer) for peer in others), return_exceptions=True)
        statuses = {
            peer: reply for peer, reply in zip(others, replies, strict=True) if isinstance(reply, StatusResponse)
        }
        for status in statuses.values():
            if (evidence := _evidence_in(status, own_status)) is not None:
                node.note_cluster(evidence)
        if any(peer.cluster_id is not None for peer in statuses.values()):
            change = add_learners([member_of(own_status, promote=True)])
            await client.run(lambda http: admin_of(others, http, stop_event).change(change))
            return True
        first = member_to_bootstrap(self._urls or [url], statuses | {url: own_status}) == url
        if self._bootstrap and first:
            check_no_known_cluster(statuses)
            try:
                check_new_token(node.settings.token)
            except ValueError as error:
                raise _ShortToken(str(error)) from None
            listed = {node.node_id, *(status.node_id for status in statuses.values())}
            await node.bootstrap(secrets.token_hex(8), node.machine.name.lower(), min(len(listed), MAX_VOTERS))
            return True
        if errors := [peer for peer in replies if isinstance(peer, CallError)]:
            raise max(errors, key=_needs_administrator)
        return False


def _evidence_in(peer: StatusResponse, own: StatusResponse) -> KnownCluster | None:
    """Returns the peer's cluster, with the node ID that this member's URL had there.

    An Idle peer passes on its own evidence, which would otherwise end when that peer loses its data directory again.
    """
    if scopes_differ(own.scope or "", own.peer_url, peer.scope or "", peer.peer_url):
        return None
    if peer.cluster_id is None:
        known = peer.known_cluster
        return None if known is None else KnownCluster(known.cluster_id, known.peer_url)
    here = [node_id for node_id, url in peer.peer_urls() if address_of(url) == address_of(own.peer_url)]
    return KnownCluster(peer.cluster_id, peer.peer_url, next((old for old in here if old != own.node_id), None))


def _obstacle(node: Node, error: CallError | RequestError | None) -> str:
    """Describes what only an administrator can fix after an attempt that ended with `error`, or returns ""."""
    if error is not None and (error.reason if isinstance(error, CallError) else error.code) == "cluster_exists":
        return str(error)
    if node.bootstrap_guard.has_lost_data and not isinstance(error, WrongEndpoint):
        return node.bootstrap_guard.explanation
    return explain(error) if error is not None and _needs_administrator(error) else ""


def _needs_administrator(error: Exception) -> bool:
    if isinstance(error, (WrongEndpoint, _ShortToken)):
        return True
    problem = error.problem if isinstance(error, CallError) else {}
    return problem.get("code") in _REJECTIONS and not problem.get("retryable")


async def _update_own_url(own_status: StatusResponse, client: SharedResource[httpx.Client], stop_event: Event) -> bool:
    """Updates this member's URL in the cluster's configuration if the URL has changed since the member joined."""
    configuration = own_status.configuration
    if configuration is None or own_status.state not in (State.PARTICIPATING, State.LAGGING, State.ISOLATED):
        return own_status.state is not State.ISOLATED
    configured = next((m for m in (*configuration.voters, *configuration.learners) if m.id == own_status.node_id), None)
    if configured is not None and configured.peer_url != own_status.peer_url:
        urls = [m.peer_url for m in configuration.voters if m.id != own_status.node_id] + [own_status.peer_url]
        change = update_urls(member_of(own_status, promote=False))
        await client.run(lambda http: admin_of(urls, http, stop_event).change(change))
    return True
