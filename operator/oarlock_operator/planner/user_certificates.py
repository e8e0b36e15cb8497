"""Plans the client certificates of RaftUsers, and the CA that signs them. This module is pure.

* The members load the CA as a token CA. They decide for each request whether it counts, so safety does not depend on
  when the operator or the kubelet acts. See safety rule 36 (replicated permissions).
* Replacing the CA invalidates no certificate. The old CA stays trusted until its certificates have expired, and a
  renewal waits until the members trust the new CA.
* A CA that was copied from another cluster is replaced, and does not stay trusted.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from oarlock.tls import certificate_infos
from oarlock.tls.ca import KeyPair, can_issue, chain_expiry, common_name, is_signed_by_any

from .. import names
from ..api.base import Manifest
from ..diagnosis import copies
from ..diagnosis.diagnose import iter_statuses
from ..resources.certificates import USER_CA_KEY
from ..resources.client_secrets import certificate_in, gets_certificate
from ..resources.common import explain_foreign
from ..state.observed import ObservedState, read_key_pair
from ..state.users import NewCertificate, User
from .certificates import (
    CA_DAYS,
    CA_RENEW_BEFORE,
    CERTIFICATE_DAYS,
    EXPIRY_WARNING,
    RENEW_BEFORE,
    can_run_on_mounted_files,
    merge_bundles,
    read_data,
)


@dataclass(frozen=True, slots=True)
class WriteUserCa:
    """Write the CA's Secret. If `key_pair` is None, a new CA is generated. The CAs in `previous` stay trusted."""

    live: Manifest | None = field(repr=False)
    key_pair: KeyPair | None
    previous: bytes = b""


def plan_ca(world: ObservedState) -> WriteUserCa | None:
    """Returns the step that creates, renews or repairs the CA, if one is needed."""
    if not world.cluster.spec.has_user_certificates or find_obstacle(world):
        return None
    live, signer, now = _find_secret(world), _find_signer(world), datetime.fromtimestamp(world.now, UTC)
    if live is None:  # If the Secret was lost, the running members still have the CAs of the certificates in use.
        if not any(iter_statuses(world)) and can_run_on_mounted_files(world):
            return None  # A new Secret would overwrite those CAs before a member has reported them.
        return WriteUserCa(None, None, b"".join(_list_member_cas(world)))
    if copies.is_foreign(world, copies.origin_of(live)):
        return WriteUserCa(live, None)
    trusted = read_data(live, USER_CA_KEY)
    if signer is None or (remaining := certificate_infos(signer.certificate)[0].until - now) < CA_RENEW_BEFORE:
        return WriteUserCa(live, None, trusted)
    previous = trusted if remaining > timedelta(days=CA_DAYS - CERTIFICATE_DAYS) else b""
    return WriteUserCa(live, signer, previous) if merge_bundles(signer.certificate, previous, now) != trusted else None


def plan_certificate(world: ObservedState, user: User, live: Manifest | None) -> KeyPair | NewCertificate | None:
    """Returns the certificate that the user's Secret should have: the current one, a new one, or none."""
    current, signer = certificate_in(world.cluster, user, live), _find_signer(world)
    if signer is None or not gets_certificate(world.cluster, user):
        return current
    if current is None:
        return NewCertificate(signer)
    is_trusted = all(is_signed_by_any(signer.certificate, authorities) for authorities in _list_member_cas(world))
    if _remaining_validity(world, current) > (RENEW_BEFORE if is_trusted else EXPIRY_WARNING):
        return current
    return NewCertificate(signer, common_name(current.certificate))


def find_obstacle(world: ObservedState) -> str:
    """Returns a message if an unrelated Secret has the name that the CA needs, or else an empty string."""
    name = names.user_ca_secret(world.cluster.name)
    if f"Secret/{name}" not in world.children or _find_secret(world) is not None:
        return ""
    key = f"Secret/{name}"
    why = explain_foreign(key, world.children[key], world.cluster, "remove spec.tls.userCertificates")
    return f"spec.tls.userCertificates needs the name of Secret {name}. {why}"


def explain_unavailable(world: ObservedState) -> str:
    """Returns why no RaftUser can use a certificate until someone changes the cluster, or an empty string."""
    cluster = world.cluster
    if cluster.spec.tls is None or cluster.spec.tls.mode == "Off":
        return f"RaftCluster {cluster.scope} does not use TLS. Enable TLS there, and set spec.tls.userCertificates."
    if not cluster.spec.has_user_certificates:
        return f"RaftCluster {cluster.scope} issues no certificates. Set spec.tls.userCertificates to true there."
    return find_obstacle(world)


def is_valid(world: ObservedState, pair: KeyPair) -> bool:
    return _remaining_validity(world, pair) > timedelta()


def list_rejecting_members(world: ObservedState, pair: KeyPair) -> list[str]:
    """Returns the names of the responding members that have not loaded the certificate's CA."""
    return [
        status.name
        for _, status in iter_statuses(world)
        if not is_signed_by_any(pair.certificate, (status.token_ca or "").encode())
    ]


def _remaining_validity(world: ObservedState, pair: KeyPair) -> timedelta:
    """Returns how much longer the CAs in the Secret can verify the certificate."""
    now = datetime.fromtimestamp(world.now, UTC)
    trusted = merge_bundles(read_data(_find_secret(world), USER_CA_KEY), b"", now)
    return (chain_expiry(pair.certificate, trusted) or now) - now


def _list_member_cas(world: ObservedState) -> list[bytes]:
    return [status.token_ca.encode() for _, status in iter_statuses(world) if status.token_ca]


def _find_secret(world: ObservedState) -> Manifest | None:
    return copies.find_operator_secret(world, names.user_ca_secret(world.cluster.name))


def _find_signer(world: ObservedState) -> KeyPair | None:
    pair = read_key_pair(_find_secret(world))
    return pair if pair is not None and can_issue(pair) else None
