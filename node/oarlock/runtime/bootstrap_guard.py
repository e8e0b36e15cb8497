"""Keeps an Idle member that knows of an existing cluster from bootstrapping an empty one.

A new member and a member that has lost its disk have the same empty data directory, so the evidence must come from
other members. See safety rule 16 (cluster ID binding).

Invariants:
* Evidence takes effect immediately, and is stored in the identity file afterward.
* Evidence ends only when the member gets a cluster or a new node ID. It does not expire, because a silent cluster may
  be stopped, or its data directories may have been moved away.
* Evidence never prevents a join, a restore, a reset or a quorum recovery.

Details of safety rule 16 (cluster ID binding):

* Evidence is an authenticated handshake from the same scope for a different node ID, or a cluster that a member in
  `join` belongs to or knows of. A quarantine is not evidence, because a reset is deliberate.
* A handshake for a different name does not declare that member lost, because it may be healthy elsewhere. A Pod ignores
  such a handshake, because its name is fixed and its IP address may be reused.
* A bootstrap waits until the peer port has been open for 1.5 seconds, because peers reconnect about once a second. A
  cluster that is stopped or unreachable until the bootstrap leaves no evidence.
* The effective cluster ID is `<cluster_id>+<nonce>`. The bootstrap generates the nonce, and every handshake checks the
  effective ID.
"""

import asyncio
import re
from collections.abc import Callable

from oarlock.base.event_logging import log
from oarlock.base.stdio import printable
from oarlock.cluster.remedies import START_EMPTY, WITHOUT_QUORUM, replace_command
from oarlock.peers.handshake import Handshake, LocalIdentity, in_other_scope
from oarlock.runtime.errors import RequestError
from oarlock.runtime.settings import NodeSettings
from oarlock.storage.directory import DataDirectory
from oarlock.storage.identity import INCARNATION_DIGITS, KnownCluster

FIRST_CONTACT_SECONDS = 1.5  # Members of every release try a closed port again after about a second at most.


def evidence_in(handshake: Handshake, local: LocalIdentity, *, has_fixed_name: bool) -> KnownCluster | None:
    """Returns the sender's cluster if an authenticated handshake addresses a different node ID than this member's.

    Only a node ID with this member's name counts as lost. A member with a different name may be healthy elsewhere,
    because addresses are reused, and members try each other's addresses. It may also be this member's predecessor, so
    its cluster still counts, unless the name cannot have changed, as in a Pod.
    """
    name, target = local.node_id.rpartition("-")[0], handshake.target_node_id
    if target == local.node_id or not handshake.cluster_id or in_other_scope(local, handshake):
        return None
    if re.fullmatch(rf"{re.escape(name)}-[0-9a-f]{{{INCARNATION_DIGITS}}}", target):
        return KnownCluster(handshake.cluster_id, handshake.peer_url, target)
    return None if has_fixed_name else KnownCluster(handshake.cluster_id, handshake.peer_url)


class BootstrapGuard:
    def __init__(self, directory: DataDirectory, settings: NodeSettings, monotonic: Callable[[], float]) -> None:
        self._directory, self._settings, self._monotonic = directory, settings, monotonic
        self._node_id, self._known = directory.identity.node_id, directory.identity.known_cluster
        self._contact_due_at = float("-inf")
        self._log_loss()

    @property
    def known_cluster(self) -> KnownCluster | None:
        identity = self._directory.identity
        return self._known if identity.cluster_id is None and identity.node_id == self._node_id else None

    @property
    def has_lost_data(self) -> bool:
        return self.known_cluster is not None and self.known_cluster.lost_node_id is not None

    @property
    def explanation(self) -> str:
        """The evidence and its remedy, or "" if there is no evidence."""
        if (known := self.known_cluster) is None:
            return ""
        if known.lost_node_id is None:
            return printable(
                f"this member knows of the cluster {known.cluster_id}, which was seen at {known.peer_url}, but has not"
                " joined it. If this member takes the place of a lost member, use `oarlock member replace`, and"
                f" otherwise `oarlock member add`. {WITHOUT_QUORUM}"
            )
        command = replace_command(known.lost_node_id, self._settings.peer_url, known.peer_url)
        remedy = f"Replace it with `{command}`. {WITHOUT_QUORUM}"
        if self._settings.pod_uid:
            remedy = "The operator replaces it if that cluster has a quorum. Otherwise, run `kubectl raft doctor`"
        loss = f"this member has lost the data that it had as {known.lost_node_id} in the cluster {known.cluster_id}"
        return printable(f"{loss}. {remedy}")

    def note(self, evidence: KnownCluster) -> None:
        """Keeps the first evidence, unless only the new evidence shows that the member has lost its data."""
        if self.known_cluster is None or (evidence.lost_node_id is not None and not self.has_lost_data):
            self._node_id, self._known = self._directory.identity.node_id, evidence
            self._log_loss()

    def port_opened(self) -> None:
        """Starts the time in which an existing cluster will contact the peer port."""
        self._contact_due_at = self._monotonic() + FIRST_CONTACT_SECONDS

    async def wait_for_contact(self) -> None:
        """Delays a bootstrap that directly follows the start, because it would otherwise overtake the evidence."""
        if self.known_cluster is None and (seconds := self._contact_due_at - self._monotonic()) > 0:
            await asyncio.sleep(seconds)

    def check(self) -> None:
        """Raises RequestError if the member knows of an existing cluster."""
        if self.known_cluster is not None:
            why = f"no empty cluster was created, because {self.explanation}. {START_EMPTY}"
            raise RequestError("cluster_exists", why, retryable=False)

    def _log_loss(self) -> None:
        if self.has_lost_data:
            log.warning("member_data_lost", why=self.explanation)
