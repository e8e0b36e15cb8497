"""Implements the admin operations of an embedded member: listing members, changing the cluster, and taking snapshots.

Any member can request a change, because this module sends the request to the leader's admin API.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from oarlock.admin_client.catching_up import wait_for_remaining_voters
from oarlock.admin_client.client import AdminClient
from oarlock.admin_client.membership_edits import remove_member
from oarlock.embedded.discovery import administer, explain
from oarlock.embedded.node_runner import public_error
from oarlock.errors import CallError, Error, Outcome
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.wire.admin_models import StatusResponse, TransferResponse
from oarlock.wire.voters import choose_successor


class Peer(NamedTuple):
    """A member in the cluster's configuration, as listed by `Member.members`.

    * `id`: the node ID.
    * `url`: the peer URL, at which the other members reach it.
    * `voter`: True for a voter, and False for a learner. A voter that is being removed or demoted remains a voter
      while the cluster still counts its vote.
    * `leader`: True if the local member considers this peer to be the leader.
    """

    id: str
    url: str
    voter: bool
    leader: bool


def peers(node: Node) -> list[Peer]:
    status = node.status()
    if status.placed is None:
        return []
    configuration = status.placed.configuration
    voter_ids = configuration.voter_ids
    return [Peer(m.id, m.peer_url, m.id in voter_ids, m.id == status.leader) for m in configuration.members]


async def transfer(node: Node, target: str) -> None:
    members = peers(node)
    leader = next((peer.url for peer in members if peer.leader), node.settings.peer_url)
    first = next((peer.id for peer in members if peer.voter and not peer.leader), "")

    def choose_default(status: StatusResponse) -> str:
        seconds = 2 * node.settings.election_timeout_seconds
        return choose_successor(status, seconds, [first]) or choose_successor(status, seconds) or first

    def call(admin: AdminClient) -> object:
        body = {"target": target or choose_default(admin.status(leader))}
        return admin.post(leader, "/admin/transfer", body, TransferResponse, what="the leadership transfer")

    await run_admin_call([leader], node, call)


async def leave(node: Node) -> None:
    urls = [peer.url for peer in peers(node)] or [node.settings.peer_url]

    def call(admin: AdminClient) -> object:
        wait_for_remaining_voters(admin, node.node_id)
        return admin.change(remove_member(node.node_id))

    await run_admin_call(urls, node, call)


async def snapshot(node: Node) -> int:
    try:
        return (await node.take_snapshot()).index
    except RequestError as error:
        raise public_error(error) from None


async def run_admin_call(urls: Sequence[str], node: Node, call: Callable[[AdminClient], object]) -> None:
    """Runs `call` with an admin client in a thread. Raises Error."""
    try:
        await asyncio.to_thread(administer, urls, node, call)
    except CallError as error:
        outcome: Outcome = "unknown" if error.unknown else "not_applied"
        retryable = error.problem.get("retryable") is True or error.reason in ("no_leader", "unreachable")
        raise Error(explain(error), code=error.reason, outcome=outcome, retryable=retryable, status=503) from None
