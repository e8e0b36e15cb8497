"""Connects the peer transport to the member: admits peers, and passes their messages to the current driver."""

from pathlib import Path

from oarlock.base.event_logging import log
from oarlock.cluster.scope import scope_of
from oarlock.peers.handshake import Handshake, HandshakeKind, HandshakeResult, LocalIdentity
from oarlock.peers.messages import PeerMessage
from oarlock.peers.options import PeerOptions
from oarlock.peers.tokens import ClusterTokens
from oarlock.peers.transport import Transport
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.bootstrap_guard import evidence_in
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.storage.errors import OutOfSpace
from oarlock.storage.identity import KnownCluster


class PeerEvents:
    """Creates `transport`, and implements its callbacks."""

    def __init__(self, lifecycle: Lifecycle, tokens: ClusterTokens) -> None:
        self._lifecycle, self._parts = lifecycle, lifecycle.parts
        settings, host = self._parts.settings, self._parts.host
        self._process_id = host.process_id()
        self._ticked_at = host.monotonic()
        self.transport = Transport(
            local=self._identity,
            local_id=lambda: self._parts.directory.identity.node_id,
            tokens=tokens,
            on_message=self._received,
            admit=self._admit,
            is_removed=self._is_removed,
            on_connected=self._connected,
            on_disconnected=self._disconnected,
            on_reply_stream_closed=self._reply_stream_closed,
            on_gone=self._peer_gone,
            on_handshake=self._received_handshake,
            on_removed=lifecycle.mark_removed,
            on_stale=self._mark_stale,
            on_duplicate=self._log_duplicate,
            on_rejected=self._rejected_handshake,
            snapshot_file=self._snapshot_file,
            on_snapshot_progress=self._snapshot_served,
            on_tick=self._tick,
            extra_urls=[url for url in settings.further_peers if url != settings.peer_url],
            options=PeerOptions(
                heartbeat_seconds=settings.heartbeat_seconds,
                silence_seconds=settings.election_timeout_seconds,
                dial_timeout_seconds=max(PeerOptions().dial_timeout_seconds, settings.election_timeout_seconds),
            ),
            rng=host.rng,
            client=host.peer_client(tokens),
        )

    @property
    def _cluster_id(self) -> str | None:
        return self._parts.directory.identity.cluster_id

    async def _admit(self, handshake: Handshake) -> HandshakeResult:
        """Decides whether to accept the peer that sent `handshake`.

        An Idle member joins the first cluster that contacts it, and stores the cluster ID durably before it responds.
        Before it stores the ID, it writes a first record (a frame) to its log. A member with a cluster ID therefore
        always has at least one record. If such a member finds its log empty, the log must have been lost. See safety
        rules 10 (membership never blocks votes) and 16 (cluster ID binding).
        """
        if self._lifecycle.running_driver is None:
            return HandshakeResult.NOT_READY
        if self._is_removed(handshake.node_id):
            return HandshakeResult.REMOVED
        if self._cluster_id is None and handshake.kind in (HandshakeKind.CONTROL, HandshakeKind.DATA):
            try:
                await self._join(handshake)
            except (RequestError, OutOfSpace) as e:
                log.error("join_failed", cluster_id=handshake.cluster_id, why=str(e))
                return HandshakeResult.NOT_READY
        if self._cluster_id not in (None, handshake.cluster_id):
            return HandshakeResult.WRONG_CLUSTER
        if self._cluster_id is not None:
            # This must happen before any entry of that cluster is applied.
            self._lifecycle.auth.record_switch(handshake.access_at)
        return HandshakeResult.OK

    def _is_removed(self, node_id: NodeId) -> bool:
        """Returns whether the committed configuration has a tombstone for `node_id`.

        See safety rule 10 (membership never blocks votes).
        """
        driver = self._lifecycle.driver
        return driver is not None and node_id in driver.core.committed_placed.configuration.tombstones

    async def _join(self, handshake: Handshake) -> None:
        """Joins the peer's cluster by storing the cluster ID on disk. Does nothing if the member is in a cluster.

        Raises RequestError or OutOfSpace, in which case the member has not joined.
        """
        while (identity := self._parts.directory.identity).cluster_id is None:
            if (driver := self._lifecycle.running_driver) is None:
                raise RequestError("not_ready", "this member is stopping or being reset")
            await driver.initialize_log()
            changes = {"cluster_id": handshake.cluster_id, "access_at": handshake.access_at}
            with self._lifecycle.auth.joining():
                has_joined = await self._parts.identity_writer.update(
                    identity, **changes
                )  # False after a concurrent change
                if has_joined:
                    self._lifecycle.auth.record_switch(handshake.access_at)
            if has_joined:
                log.info("cluster_joined", cluster_id=handshake.cluster_id)
                self._lifecycle.notify_changed()

    def _identity(self) -> LocalIdentity:
        identity, settings = self._parts.directory.identity, self._parts.settings
        machine = self._parts.machine
        return LocalIdentity(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id or "",
            peer_url=settings.peer_url,
            ip=settings.advertise_ip,
            version=machine.version,
            machine=machine.name,
            class_version=machine.class_version,
            access_at=self._lifecycle.auth.switched_at,
            scope=settings.effective_scope,
            process_id=self._process_id,
            holds_version=settings.hold_cluster_version,
            holds_class_version=settings.hold_class_version,
            keep_revisions=settings.keep_revisions,
            keep_history_seconds=settings.keep_history_seconds,
        )

    def _tick(self) -> None:
        """Runs with the transport's timer, and records its delay. A separate timer would wake an idle member."""
        previous, self._ticked_at = self._ticked_at, self._parts.host.monotonic()
        self._parts.metrics.loop_lag.observe(
            max(0.0, self._ticked_at - previous - self._parts.settings.heartbeat_seconds)
        )
        if (driver := self._lifecycle.driver) is not None:
            driver.note_running(self._ticked_at)
            if self.transport.is_receiving_bulk(driver.core.leader):
                driver.core.receiving(self._ticked_at)
            if not driver.halted:
                driver.core.set_unheard(self.transport.unheard())
                driver.impairment.check(self._ticked_at)
                driver.slowness.tick(driver.core, self._ticked_at)

    def _received(self, message: PeerMessage) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.receive(message)

    def _connected(self, peer: NodeId) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.connected(peer)

    def _disconnected(self, peer: NodeId) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.disconnected(peer)

    def _reply_stream_closed(self, peer: NodeId) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.reply_stream_closed(peer)

    def _peer_gone(self, peer: NodeId) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.peer_gone(peer)

    def _snapshot_file(self, digest: str) -> Path | None:
        driver = self._lifecycle.driver
        return driver.data.snapshots.file_for(digest) if driver is not None else None

    def _snapshot_served(self, peer: NodeId, digest: str) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.data.snapshots.record_transfer(peer, digest)

    def _received_handshake(self, handshake: Handshake) -> None:
        if (driver := self._lifecycle.driver) is not None:
            driver.note_version(handshake)
        self._lifecycle.auth.record_switch(handshake.access_at)
        self._lifecycle.mark_stale(None)

    def _rejected_handshake(self, handshake: Handshake) -> None:
        evidence = evidence_in(handshake, self._identity(), has_fixed_name=bool(self._parts.settings.pod_uid))
        if self._cluster_id is None and evidence is not None:
            note_cluster(self._lifecycle, evidence)

    def _mark_stale(self, reporter: NodeId) -> None:
        driver, cluster_id = self._lifecycle.running_driver, self._cluster_id
        if self._lifecycle.participation.stale is None and (driver is None or driver.core.leader == NOBODY):
            why = f"{reporter} belongs to a different cluster than this member's data directory ({cluster_id})"
            log.warning("member_stale", why=why)
            self._lifecycle.mark_stale(why)

    def _log_duplicate(self, handshake: Handshake) -> None:
        if (
            self._lifecycle.participation.copied_from is not None
        ):  # This is the copy, so the rejected process is the original.
            return
        log.error(
            "member_duplicated",
            member=handshake.node_id,
            one_of_them_at=handshake.peer_url,
            ip=handshake.ip,
            scope=handshake.scope or scope_of(handshake.peer_url) or None,
            remedy="two processes use the same node ID, and this member rejected one of them. One of the two"
            " probably runs on a copy of the other's data directory. Find out which process is the copy, and stop or"
            " detach it. The field one_of_them_at has the URL that the rejected process advertises, but a copy may"
            " advertise the same URL as the original",
        )


def note_cluster(lifecycle: Lifecycle, evidence: KnownCluster) -> None:
    """Records that a cluster exists, so that this Idle member does not bootstrap an empty one."""
    parts = lifecycle.parts
    parts.bootstrap_guard.note(evidence)
    if lifecycle.running_driver is not None:  # The directory is open.
        parts.identity_writer.save_known_cluster(parts.bootstrap_guard.known_cluster)
