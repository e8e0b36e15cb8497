"""Refuses a start that would break the upgrade rule, before the member changes its data directory.

The earlier release can then still run on that directory. The check applies only until this release has served from the
directory, so a forgotten old member cannot keep an upgraded cluster from restarting. If no old member responds now, the
handshake refuses it later (`peers/releases.py`). See safety rule 34 (mixed versions).
"""

import asyncio
from collections.abc import Sequence

from oarlock.cluster.releases import (
    PREVIOUS_RELEASE,
    explain_skipped_release,
    is_before_previous_release,
    is_previous_release,
)
from oarlock.cluster.scope import may_follow
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.peers.releases import PeerStatus, read_status
from oarlock.peers.tokens import ClusterTokens
from oarlock.peers.transport import PeerAddresses
from oarlock.raft.types import Member
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.startup.data_origin import foreign_origin, members_in, previous_url
from oarlock.runtime.startup.log_summary import LogSummary, peek_log_summary
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import StorageError
from oarlock.storage.identity import Identity
from oarlock.version import __version__


class UpgradeRefused(Exception):
    """This release must not start on the data directory yet. The message ends with the remedy."""


async def check_upgrade(settings: NodeSettings, host: Host) -> None:
    """Raises UpgradeRefused. Modifies no file, and leaves an unreadable directory for the start to report."""
    try:
        directory = await asyncio.to_thread(DataDirectory.peek, settings.data_dir, host.files)
        if directory is None or directory.identity.cluster_id is None or directory.identity.release == __version__:
            return
        summary = await asyncio.to_thread(peek_log_summary, directory)
    except StorageError, OSError:
        return
    peers = await _read_statuses(_peers_to_ask(directory.identity, settings, summary), settings, host)
    if why := explain_refusal(summary.cluster_version, peers, holds=settings.hold_cluster_version):
        raise UpgradeRefused(f"{why}. The data in {settings.data_dir} is unchanged")


def explain_refusal(stored_version: int, peers: Sequence[PeerStatus], *, holds: bool) -> str:
    """Returns why a member whose data has the cluster version `stored_version` must not start, or ""."""
    peers = [peer for peer in peers if peer.state != "Removed"]  # This member may have missed the removal.
    for peer in peers:
        if is_before_previous_release(peer.version):
            return explain_skipped_release(peer.node_id, peer.version)
    # A member that was absent can be behind its cluster. The version is 0 if the data is empty or unreadable.
    version = max([stored_version, *(peer.cluster_version for peer in peers)])
    if not 0 < version < OLDEST_SERVED_VERSION:
        return ""
    gap = f"Oarlock {__version__} serves requests only from cluster version {OLDEST_SERVED_VERSION} on"
    hold = "--hold-cluster-version or spec.holdClusterVersion"
    if any(is_previous_release(peer.version) for peer in peers):  # Their leader would not raise the version.
        return (
            f"{gap}, but the members of release {PREVIOUS_RELEASE} still use version {version}. First finish the"
            f" upgrade to that release: remove {hold}, and start or remove every absent member"
        )
    if holds:
        return f"{gap}, so it cannot hold version {version}. Take a backup, and remove {hold}. There is no rollback"
    return ""


def _peers_to_ask(identity: Identity, settings: NodeSettings, summary: LogSummary) -> list[Member]:
    """Returns no peers if the directory may be a copy, because they are the original's (rule 38, copy isolation)."""
    configurations = summary.configurations
    if foreign_origin(identity, settings, configurations) or previous_url(identity.node_id, settings, configurations):
        return []
    members = {member.id: member for member in reversed(members_in(configurations))}.values()
    return [one for one in members if one.id != identity.node_id and may_follow(settings.peer_url, one.peer_url)]


async def _read_statuses(peers: Sequence[Member], settings: NodeSettings, host: Host) -> list[PeerStatus]:
    client = host.peer_client(ClusterTokens(settings.token))
    try:
        statuses = await asyncio.gather(
            *(read_status(client, peer.id, PeerAddresses(peer.peer_url).all()) for peer in peers)
        )
    finally:
        await client.close()
    return [status for status in statuses if status is not None]
