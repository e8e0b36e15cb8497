"""Determines which scope (installation) a data directory belongs to, and which URLs a copied member reports.

The functions are pure. See safety rule 38 (copy isolation).
"""

from collections.abc import Sequence

from msgspec.structs import replace

from oarlock.cluster.scope import address_of, scope_of, sibling_url
from oarlock.raft.types import Member, NodeId, PlacedConfiguration
from oarlock.runtime.settings import NodeSettings
from oarlock.storage.identity import Identity


def foreign_origin(
    identity: Identity, settings: NodeSettings, configurations: Sequence[PlacedConfiguration] = ()
) -> str | None:
    """Checks whether the data belongs to a different scope (installation) than this member.

    If it does, returns the name of the data's scope, or the member's previous address if the data had no scope.
    Otherwise returns None.

    `configurations` are the configurations that may be active, oldest first. They only matter for a directory without a
    stored scope. The scope is missing if the cluster had no scope, or if an earlier release wrote the directory. It is
    also missing if the member was downgraded to a release that does not store the scope, and that release rewrote the
    identity file.
    """
    if identity.cluster_id is None:
        return None
    own_scopes = (settings.scope, scope_of(settings.peer_url))
    if identity.scope:
        return None if identity.scope in own_scopes else identity.scope
    previous = previous_url(identity.node_id, settings, configurations)
    own = stored_member(identity.node_id, configurations)
    if settings.scope and own is not None and previous is None:
        return None  # The member has not moved, and is given a scope for the first time.
    for member in (*([own] if own else []), *members_in(configurations)):
        if (scope := scope_of(member.peer_url)) and scope not in own_scopes:
            return scope
    if settings.effective_scope and previous is not None and not scope_of(previous):
        return address_of(previous)
    return None


def members_in(configurations: Sequence[PlacedConfiguration]) -> list[Member]:
    """Returns the voters, outgoing voters and learners, beginning with those of the latest configuration."""
    latest_first = [placed.configuration for placed in reversed(configurations)]
    return [member for configuration in latest_first for member in configuration.member_records]


def stored_member(node_id: NodeId, configurations: Sequence[PlacedConfiguration]) -> Member | None:
    return next((member for member in members_in(configurations) if member.id == node_id), None)


def previous_url(node_id: NodeId, settings: NodeSettings, configurations: Sequence[PlacedConfiguration]) -> str | None:
    """Returns this member's old peer URL from the configuration if its address has changed, and None otherwise."""
    own = stored_member(node_id, configurations)
    moved = own is not None and address_of(own.peer_url) != address_of(settings.peer_url)
    return own.peer_url if own is not None and moved else None


def without_original_urls(placed: PlacedConfiguration, node_id: NodeId, settings: NodeSettings) -> PlacedConfiguration:
    """Returns the configuration of a copied cluster, with the original members' URLs replaced by those of the copies.

    In every release, the command-line tools, the clients and the operator connect to the URLs that a member reports.
    The URLs in the copied data point to the original cluster. If the copy reported them, those programs would act on
    the original cluster.
    """

    def with_new_urls(member: Member) -> Member:
        if member.id == node_id:
            return replace(member, peer_url=settings.peer_url, client_url=settings.client_url)
        name = member.id.rpartition("-")[0]
        peer_url, client_url = sibling_url(settings.peer_url, name), sibling_url(settings.client_url, name)
        return replace(member, peer_url=peer_url, client_url=client_url)

    stored = placed.configuration
    groups = {name: tuple(map(with_new_urls, getattr(stored, name))) for name in ("voters", "learners", "outgoing")}
    return replace(placed, configuration=replace(stored, **groups))
