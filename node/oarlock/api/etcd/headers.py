"""Builds the header of etcd's responses, and derives etcd's numeric IDs from Oarlock's IDs."""

from functools import lru_cache
from hashlib import blake2b
from typing import Final

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.node import Node

ETCD_VERSION: Final = "3.6.13"
"""The version of etcd whose behavior Oarlock follows. It has no suffix, because Patroni parses it as three integers."""

ETCD_CLUSTER_VERSION: Final = "3.6.0"

_ID_DIGITS: Final = 16


class Headers:
    """Builds etcd's response headers, and remembers the highest revision that any of them has contained.

    A follower responds to a forwarded write before it has applied the write, so the response can contain a revision
    that the follower has not reached yet. Serializable reads and new watches therefore wait until the member has
    applied `highest_revision`. Otherwise, a client could see this member go back to an earlier revision. A
    serializable read stops waiting if the member has no leader.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._identity: object = None
        self._node_id = ""
        self._cluster: str | None = None
        self._cluster_id = self._member_id = self._highest = 0
        self._response = pb.PutResponse(header=pb.ResponseHeader())  # Building a message costs more than encoding it.
        self._header, self._encoded = self._response.header, b""
        self._encoded_for: tuple[int, int] | None = None  # the revision and the term in `_encoded`

    @property
    def highest_revision(self) -> int:
        self._follow_identity()
        return self._highest

    def of(self, revision: int) -> pb.ResponseHeader:
        if self._node.directory.identity is not self._identity:
            self._follow_identity()
        if revision > self._highest:
            self._highest = revision
        return pb.ResponseHeader(
            cluster_id=self._cluster_id, member_id=self._member_id, revision=revision, raft_term=self._node.term
        )

    def encoded(self, revision: int) -> bytes:
        """Returns the result of `of` as the encoded field `header`, which has the same number in every response."""
        if self._node.directory.identity is not self._identity:
            self._follow_identity()
        if revision > self._highest:
            self._highest = revision
        if (fields := (revision, self._node.term)) != self._encoded_for:
            self._header.revision, self._header.raft_term = self._encoded_for = fields
            self._encoded = self._response.SerializeToString()
        return self._encoded

    def current(self) -> pb.ResponseHeader:
        """Returns a header with the highest revision that this member has applied or reported.

        Use this header only for a response that contains no keys.
        """
        return self.of(max(self._node.revision, self.highest_revision))

    def _follow_identity(self) -> None:
        """Updates the IDs, and resets `highest_revision`, if the member's identity has changed.

        A member that joins another cluster must not wait for a revision of its previous cluster.
        """
        identity = self._identity = self._node.directory.identity
        if identity.node_id != self._node_id or identity.cluster_id != self._cluster:
            self._node_id, self._cluster, self._highest = identity.node_id, identity.cluster_id, 0
            self._cluster_id, self._member_id = _hash_to_id(identity.cluster_id or ""), member_id(identity.node_id)
            self._header.cluster_id, self._header.member_id, self._encoded_for = self._cluster_id, self._member_id, None


@lru_cache(maxsize=256)
def member_id(node_id: str) -> int:
    """Converts a node ID to etcd's numeric member ID.

    The result is the node ID's random hexadecimal suffix as an integer, or a hash of the node ID if it has no such
    suffix.
    """
    digits = node_id.rpartition("-")[2]
    if len(digits) == _ID_DIGITS and not digits.strip("0123456789abcdef"):
        return int(digits, 16)
    return _hash_to_id(node_id)


def _hash_to_id(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest()) if text else 0
