"""Plans the members' shared certificate and its CA. This module is pure, and `controller/act.py` generates the keys.

* The certificate is always stored in a Secret that the operator manages, even if another issuer signed the certificate.
  This lets the operator change the trusted CAs before it changes the certificate.
* A new CA is first published alongside the old CA. The new CA starts signing once every member trusts it and it has
  been published for a day. The one-day delay is for applications, because they cannot report which CAs they trust.
  The operator discards the old CA's private key when it generates the new CA. The certificates that the old CA signed
  remain valid during the delay.
* An old CA stays trusted until all of its certificates have expired.
* If the certificate's Secret is deleted, running members keep its files. Unless the same CA can sign again, the Secret
  is not recreated while the new CA is being published, because that would overwrite those files (`is_postponed`).
"""

import base64
import ipaddress
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from oarlock.cluster.quorum_size import quorum
from oarlock.tls import (
    CertificateInfo,
    TlsError,
    TlsPem,
    certificate_infos,
    matches_host,
    parse_certificates,
    split_certificates,
)
from oarlock.tls import pem as pem_files
from oarlock.tls.ca import MAX_COMMON_NAME_BYTES, KeyPair, chain_expiry, common_name
from oarlock.tls.checks import chain_rejection, missing_usages

from .. import names
from ..api.base import Manifest
from ..diagnosis.rotation import can_skip
from ..diagnosis.tls_migration import find_target_stage, needs_certificate
from ..resources.statefulset import CERTIFICATE_DIRECTORY
from ..state.observed import Cluster, MemberObservation, ObservedState, read_key_pair
from ..state.tls_stage import TlsStage

CA_DAYS, CA_RENEW_BEFORE = 3 * 365, timedelta(days=365)
CERTIFICATE_DAYS = 90  # the lifetime of a certificate
RENEW_BEFORE = timedelta(days=30)  # how long before its expiry a certificate is renewed
MISSING = "CertificateMissing"
# If a certificate expires this soon, its renewal is overdue and the status reports it.
EXPIRY_WARNING = timedelta(days=14)
# If a certificate expires this soon, it is replaced even if the new CA is not trusted yet. For a short-lived
# certificate, the threshold is a sixth of its lifetime instead.
URGENT_BEFORE = timedelta(days=2)
NAMED_PODS = 9  # the largest `spec.replicas`
# An issuer's clock may be ahead by this much. The members wait until such a certificate becomes valid.
CLOCK_SKEW = timedelta(minutes=5)
CA_PUBLICATION_PERIOD = timedelta(hours=24)

AUTHORITY_KEY = "ca.crt"
SIGNED_BY, SINCE, OLD_UNTIL = names.SIGNED_BY_ANNOTATION, f"{names.GROUP}/since", f"{names.GROUP}/old-until"
AFTER_LOSS = f"{names.GROUP}/after-loss"  # marks a Secret whose CA has replaced a lost one


@dataclass(frozen=True, slots=True)
class MakeCa:
    """Generate a new CA for the operator. `live` is the existing CA Secret to replace, if there is one."""

    live: Manifest | None = field(repr=False)
    request: str  # the value of the rotation annotation to record as handled
    annotations: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class WriteCertificate:
    """Write the members' certificate. `live` is the existing Secret to replace, if there is one.

    `key_pair` holds the certificate and key to write. If `key_pair` is None, the CA `signer` issues a new certificate
    for the host names in `hosts`.
    """

    live: Manifest | None = field(repr=False)
    key_pair: KeyPair | None
    signer: KeyPair | None
    hosts: tuple[str, ...]
    authorities: bytes
    annotations: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class _Issuer:
    """The CA that should sign the members' certificate.

    If that CA is external, `given` holds the certificate that it has issued.
    """

    id: str
    authorities: bytes
    signer: KeyPair | None = None
    given: KeyPair | None = None
    since: datetime | None = None


def plan_step(world: ObservedState) -> MakeCa | WriteCertificate | None:
    """Returns the step that generates a CA or writes the members' certificate.

    Returns None if nothing needs to change, or if no certificate can be issued. In the second case, the function
    `find_problem` reports the cause.
    """
    cluster, now = world.cluster, datetime.fromtimestamp(world.now, UTC)
    if not needs_certificate(world):
        return None
    live, certificate_info = world.certificate, read_current(world)
    if (
        find_target_stage(world) is TlsStage.PLAIN
        and certificate_info is not None
        and certificate_info.until - now > RENEW_BEFORE
    ):
        return None  # TLS is being disabled, so the certificate is needed for only a few more minutes.
    if (renewal := _plan_new_ca(world, live, now)) is not None:
        return renewal
    issuer = _choose_issuer(world)
    if issuer is None:
        return None
    key_pair = read_key_pair(live)
    signed_by, old_until = _read_annotation(live, SIGNED_BY), _parse_time(_read_annotation(live, OLD_UNTIL))
    if key_pair is None:
        if is_postponed(world):
            return None
        # Members may still be presenting the previous certificate, so its CAs stay trusted.
        authorities = merge_bundles(issuer.authorities, world.authorities.encode(), now)
        annotations = {SIGNED_BY: issuer.id}
        if cluster.status.tls is not None and cluster.status.tls.authority not in ("", issuer.id):
            annotations[AFTER_LOSS] = "true"
        if authorities != issuer.authorities:
            annotations[OLD_UNTIL] = (now + timedelta(days=CERTIFICATE_DAYS)).isoformat()
        return WriteCertificate(live, issuer.given, issuer.signer, list_hosts(cluster), authorities, annotations)
    before = _parse_certificates(key_pair.certificate)[0]
    issuer_changed = signed_by != issuer.id
    awaits_trust = (
        issuer_changed and not _is_urgent(key_pair, _read_cas(live), now) and not _is_trusted(world, issuer, now)
    )
    taken_up = issuer_changed and not awaits_trust
    if awaits_trust:
        new, pair = False, key_pair
    elif issuer.given is not None:
        new, pair = issuer.given != key_pair, issuer.given
    else:
        hosts_changed = set(list_hosts(cluster)) != set(before.names)
        new = issuer_changed or hosts_changed or before.until - now < RENEW_BEFORE
        pair = key_pair
    if taken_up:
        signed_by, old_until = issuer.id, before.until
    # Until the new CA starts signing, the old CA stays trusted because it signed the current certificate. If
    # `old_until` has already passed at that point, it refers to an even earlier CA.
    keeps_old_cas = awaits_trust or old_until is None or now < old_until
    authorities = merge_bundles(issuer.authorities, _read_cas(live) if keeps_old_cas else b"", now)
    if not new and not taken_up and authorities == _read_cas(live):
        return None
    annotations = {SIGNED_BY: signed_by} | ({OLD_UNTIL: old_until.isoformat()} if old_until and keeps_old_cas else {})
    issued = pair if issuer.given is not None or not new else None
    return WriteCertificate(live, issued, issuer.signer, list_hosts(cluster), authorities, annotations)


def is_deleted(world: ObservedState) -> bool:
    """Returns True if the Secret with the members' certificate has existed, is needed, and is missing."""
    return world.certificate is None and world.cluster.status.tls is not None and needs_certificate(world)


def is_ca_lost(world: ObservedState) -> bool:
    """Returns True if the operator's CA is missing or damaged, although applications may rely on it."""
    tls = world.cluster.spec.tls
    if world.authority is not None or (tls is not None and tls.secret_name) or not needs_certificate(world):
        return False
    own_name = f"Oarlock {world.cluster.scope}"[:MAX_COMMON_NAME_BYTES]  # Another issuer's CA has a different name.
    trusted = _split_bundle(_read_cas(world.certificate))
    return is_deleted(world) or any(common_name(pem) == own_name for _, pem in trusted)


def can_run_on_mounted_files(world: ObservedState) -> bool:
    """Returns True if the cluster can serve clients for now, although no new Pod can mount a missing Secret."""
    started = [pod for pod in world.pods if pod.started and pod.tls_stage is not TlsStage.PLAIN]
    has_quorum = sum(pod.ready for pod in started) >= quorum(world.cluster.status.replicas or 1)
    return bool(started) and (has_quorum or len(started) == len(world.pods))


def is_postponed(world: ObservedState) -> bool:
    """Returns True if recreating the deleted certificate would lock out applications, and can still wait.

    If the old CA's certificate is lost too, the new CA is not published, because applications that load it would stop
    trusting the members. The wait then does not end after a day.
    """
    cluster, now = world.cluster, datetime.fromtimestamp(world.now, UTC)
    before, tls = cluster.status.tls, cluster.spec.tls
    if before is None or not is_deleted(world) or (tls is not None and tls.secret_name):
        return False
    if not can_run_on_mounted_files(world) or (_parse_time(before.expires_time) or now) - now < URGENT_BEFORE:
        return False
    if (issuer := _choose_issuer(world)) is None:
        return True
    is_published = world.certified and now - (issuer.since or now) >= CA_PUBLICATION_PERIOD
    return not is_published and issuer.id not in (before.authority, cluster.annotations.get(names.TRUSTED_ANNOTATION))


def find_surviving_cas(world: ObservedState) -> str:
    """Returns the CAs of running members whose Secret was deleted, and the operator's CA, or an empty string.

    The status decides which CAs of the ConfigMap count, so permission to edit a ConfigMap is not enough to add a CA.
    """
    before = world.cluster.status.tls
    if before is None or not is_deleted(world) or not any(pod.started for pod in world.pods):
        return ""
    config_map = world.children.get(f"ConfigMap/{names.ca_config_map(world.cluster.name)}", {})
    published = _split_bundle((config_map.get("data") or {}).get(AUTHORITY_KEY, "").encode())
    old = [pem for certificate_info, pem in published if certificate_info.id in before.authority.split(",")]
    tls, own = world.cluster.spec.tls, world.authority
    new = [own.certificate] if old and own is not None and not (tls is not None and tls.secret_name) else []
    return b"".join(dict.fromkeys((*new, *old))).decode()


def explain_postponement(world: ObservedState) -> str:
    """Returns why the deleted certificate is not replaced and what to do, or an empty string."""
    cluster, before = world.cluster, world.cluster.status.tls
    if before is None or not is_postponed(world):
        return ""
    return (
        f"Secret {names.certificate_secret(cluster.name)} was deleted, and the key of its CA is gone. The members keep "
        "their certificate, so clients still work, but no Pod can start, and backups and the archive fail. The "
        f"operator switches to a new CA {'a day after publishing it, or ' if world.certified else ''}when the quorum "
        "needs a new Pod. To restore the Secret without an outage, run this in Bash: "
        + _format_restore_command(world, before.authority)
    )


def _format_restore_command(world: ObservedState, signer: str) -> str:
    """The command creates nothing unless it has read all files, and passes the private key in no program's argument."""
    cluster, common = world.cluster, world.cluster.spec.common_metadata
    name, where = names.certificate_secret(cluster.name), f"-n {cluster.namespace}"
    pod = max(world.pods, key=lambda pod: (pod.started, pod.tls_stage is not TlsStage.PLAIN, pod.ready)).name
    files = {"crt": "tls.crt", "key": "tls.key", "ca": AUTHORITY_KEY}
    read = f"kubectl exec {where} {pod} -c {names.MEMBER_CONTAINER} -- cat {CERTIFICATE_DIRECTORY}"
    reads = "".join(f"{variable}=$({read}/{file}) && " for variable, file in files.items())
    values = " ".join(f'--from-file={file}=<(echo "${variable}")' for variable, file in files.items())
    annotations = common.get("annotations", {}) | {names.DESIRED_ANNOTATION: "restored", SIGNED_BY: signer}
    edits = "".join(
        f"kubectl {verb} --local -f - -o yaml {shlex.join(map('='.join, pairs.items()))} | "
        for verb, pairs in (("label", common.get("labels")), ("annotate", annotations))
        if pairs
    )
    return (
        f"{reads}kubectl create secret generic {name} {where} --type=kubernetes.io/tls {values} --dry-run=client "
        f"-o yaml | {edits}kubectl create {where} -f -"
    )


def explain_replaced_ca(world: ObservedState) -> str:
    """Returns a warning about a CA that nobody has requested, or an empty string.

    The operator cannot see which CAs applications trust. The warning therefore lasts until a user confirms the CA, or
    for the lifetime of a certificate.
    """
    cluster = world.cluster
    secrets = world.certificate, world.children.get(f"Secret/{names.ca_secret(cluster.name)}")
    if not any(_read_annotation(secret, AFTER_LOSS) for secret in secrets) or not needs_certificate(world):
        return ""
    issuer = _choose_issuer(world)
    if issuer is None or cluster.annotations.get(names.TRUSTED_ANNOTATION) == issuer.id:
        return ""
    if issuer.given is not None and not _read_annotation(world.certificate, AFTER_LOSS):
        return ""
    if issuer.since is not None and (issuer.since + timedelta(days=CERTIFICATE_DAYS)).timestamp() < world.now:
        return ""
    effect = "cannot connect" if read_signer_id(world) == issuer.id else "will be locked out a day after the loss"
    return (
        "The cluster has a new CA, because a Secret was deleted or damaged. Clients that trust only the old CA "
        f"{effect}. Make them load ca.crt from ConfigMap {names.ca_config_map(cluster.name)} or from their Secret, and "
        f"then run: kubectl annotate -n {cluster.namespace} raft/{cluster.name} --overwrite "
        f"{names.TRUSTED_ANNOTATION}={issuer.id}"
    )


def list_hosts(cluster: Cluster) -> tuple[str, ...]:
    """Returns every host name under which peers, clients or `kubectl port-forward` reach the members."""
    name, space, peers = cluster.name, cluster.namespace, f"*.{names.peers_service(cluster.name)}"
    suffixes = ("", f".{space}", f".{space}.svc", f".{space}.svc.cluster.local")
    further = cluster.spec.tls.alternative_names if cluster.spec.tls is not None else ()
    own = (f"{service}{suffix}" for service in (name, peers) for suffix in suffixes)
    # OpenSSL ignores a wildcard if only one label follows it, so these short names are listed one by one.
    short = (peers.replace("*", names.pod(name, ordinal)) for ordinal in range(NAMED_PODS))
    return tuple(dict.fromkeys((*own, *short, "localhost", "127.0.0.1", "::1", *map(_normalize_host, further))))


def _normalize_host(host: str) -> str:
    """Returns the host as a certificate lists it, with IP addresses in canonical form."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return host


def find_next_ca(world: ObservedState) -> str:
    """Returns the ID of the new CA if that CA has not signed the members' certificate yet, or an empty string."""
    issuer = _choose_issuer(world)
    is_issued = world.certificate is not None or is_postponed(world)
    return issuer.id if is_issued and issuer is not None and read_signer_id(world) != issuer.id else ""


def read_current(world: ObservedState) -> CertificateInfo | None:
    """Returns the certificate that the members present."""
    pair = read_key_pair(world.certificate)
    return _parse_certificates(pair.certificate)[0] if pair is not None else None


def read_signer_id(world: ObservedState) -> str:
    return _read_annotation(world.certificate, SIGNED_BY)


def find_problem(world: ObservedState) -> tuple[str, str] | None:
    """Returns a condition reason and message if the certificate is missing, unusable or about to expire."""
    tls, certificate_info = world.cluster.spec.tls, read_current(world)
    if (
        find_target_stage(world) is not TlsStage.PLAIN
        and tls is not None
        and tls.secret_name
        and (why := _explain_unusable_secret(world))
    ):
        more = (
            f" The members keep the previous certificate, valid until {certificate_info.until:%Y-%m-%d %H:%M} UTC."
            if certificate_info
            else ""
        )
        return MISSING, f"Secret {tls.secret_name} (spec.tls.secretName) {why}.{more}"
    if why := explain_postponement(world):
        return MISSING, why
    uses_tls = any(pod.tls_stage is not TlsStage.PLAIN for pod in world.pods)
    pair = read_key_pair(world.certificate)
    if certificate_info is None or pair is None or not uses_tls:
        return None
    until = _compute_expiry(pair, _read_cas(world.certificate)) or certificate_info.until
    if until.timestamp() - world.now > EXPIRY_WARNING.total_seconds():
        return None
    what = "certificate" if until == certificate_info.until else "CA or intermediate CA"
    why = (
        f"Renew Secret {tls.secret_name}"
        if tls is not None and tls.secret_name
        else "See the condition Progressing for the cause"
    )
    return (
        "CertificateExpires",
        f"The members' {what} is valid until {until:%Y-%m-%d %H:%M} UTC and has not been renewed. {why}.",
    )


def _plan_new_ca(world: ObservedState, live: Manifest | None, now: datetime) -> MakeCa | None:
    """Returns a step that generates a new CA if one is due.

    A CA rotation starts only after the previous rotation has finished.
    """
    cluster = world.cluster
    if cluster.spec.tls is not None and cluster.spec.tls.secret_name:
        return None
    secret = world.children.get(f"Secret/{names.ca_secret(cluster.name)}")
    requested_rotation = cluster.annotations.get(names.ROTATE_CA_ANNOTATION, "")
    handled_rotation = _read_annotation(secret, names.ROTATE_CA_ANNOTATION)
    pair = world.authority
    if pair is None:
        return MakeCa(secret, requested_rotation, {AFTER_LOSS: "true"} if is_ca_lost(world) else {})
    certificate_info = _parse_certificates(pair.certificate)[0]
    if live is None:
        return None
    if _read_annotation(live, SIGNED_BY) != certificate_info.id:
        # The operator's CA is replaced if it was published earlier and has since left the trust bundle. If the CA were
        # reused, applications would not get a day to trust it again.
        since = _parse_time(_read_annotation(secret, SINCE))
        forgotten = certificate_info.id not in _join_ids(_read_cas(live))
        step = MakeCa(secret, requested_rotation, {AFTER_LOSS: _read_annotation(secret, AFTER_LOSS)})
        return step if forgotten and since and now - since >= CA_PUBLICATION_PERIOD else None
    return (
        MakeCa(secret, requested_rotation)
        if requested_rotation not in ("", handled_rotation) or certificate_info.until - now < CA_RENEW_BEFORE
        else None
    )


def _choose_issuer(world: ObservedState) -> _Issuer | None:
    cluster = world.cluster
    if cluster.spec.tls is not None and cluster.spec.tls.secret_name:
        given = read_key_pair(world.given_certificate)
        if given is None or _explain_unusable_secret(world):
            return None
        authorities = _read_provided_cas(world)
        return _Issuer(_join_ids(authorities), authorities, given=given)
    secret = world.children.get(f"Secret/{names.ca_secret(cluster.name)}")
    pair = world.authority
    if pair is None:
        return None
    since = _parse_time(_read_annotation(secret, SINCE))
    return _Issuer(_join_ids(pair.certificate), pair.certificate, signer=pair, since=since)


def _explain_unusable_secret(world: ObservedState) -> str:
    """Returns what is wrong with the Secret in `spec.tls.secretName`, or an empty string if it is usable.

    The result completes a sentence that starts with "Secret NAME".
    """
    secret, cluster = world.given_certificate, world.cluster
    if secret is None:
        return "does not exist yet. Create it with the keys tls.crt, tls.key and ca.crt"
    pair = read_key_pair(secret)
    if (why := _explain_unreadable(secret, "tls.crt", "tls.key")) or pair is None:
        why = why or "the key does not match the first certificate, or one of them is damaged"
        return f"does not contain a matching tls.crt and tls.key in PEM format: {why}"
    if _read_cas(secret) and (why := _explain_unreadable(secret, AUTHORITY_KEY)):
        return f"has an unusable CA file: {why}"
    if not (authorities := _read_provided_cas(world)):
        if _read_cas(secret):
            return "has a ca.crt in which every certificate has expired or is damaged"
        return (
            "has no ca.crt, which the members need to verify each other. With cert-manager, use an issuer that "
            "provides its CA certificate"
        )
    certificate_info = _parse_certificates(pair.certificate)[0]
    needed = f"*.{names.peers_service(cluster.name)}.{cluster.namespace}.svc"
    pods = {*(pod.name for pod in world.pods), *(names.pod(cluster.name, n) for n in range(cluster.spec.replicas))}
    if not all(matches_host(certificate_info.names, needed.replace("*", pod)) for pod in pods):
        return (
            f"holds a certificate {certificate_info}. That certificate is unusable, because the members need "
            f"{needed} among its "
            "names"
        )
    if certificate_info.until.timestamp() <= world.now:
        return f"holds a certificate that has expired ({certificate_info})"
    start = parse_certificates(pair.certificate)[0].not_valid_before_utc
    if (start - CLOCK_SKEW).timestamp() > world.now:
        return f"holds a certificate that is not yet valid: it starts at {start:%Y-%m-%d %H:%M} UTC"
    missing = missing_usages(pair.certificate)
    # A cluster with one member does not need the clientAuth usage. However, if the current certificate has clientAuth,
    # the member loads a replacement only if the replacement has clientAuth too.
    in_use = read_key_pair(world.certificate)
    as_client = len(pods) > 1 or (in_use is not None and not missing_usages(in_use.certificate))
    if "serverAuth" in missing or (missing and as_client):
        return f"holds a certificate without the usage {' and '.join(missing)}; members need serverAuth and clientAuth"
    return _explain_unusable_chain(pair, authorities, world.now, as_client=as_client)


def _explain_unusable_chain(pair: KeyPair, authorities: bytes, now: float, *, as_client: bool) -> str:
    """Returns why the members would fail to verify this certificate with these CAs, or an empty string."""
    until = _compute_expiry(pair, authorities)
    if until is None:
        return "has a tls.crt that was not signed by its ca.crt, or that lacks an intermediate certificate"
    if until.timestamp() <= now:
        return f"has an intermediate certificate in tls.crt that expired at {until:%Y-%m-%d %H:%M} UTC"
    files = pem_files.certificates(pair.certificate, "tls.crt"), pem_files.private_key(pair.key, "tls.key")
    why = chain_rejection(TlsPem(*files, authorities), as_client=as_client)
    return f"holds a certificate that members would reject: {why}" if why else ""


def _compute_expiry(pair: KeyPair, authorities: bytes) -> datetime | None:
    """Returns the time until which these CAs can verify the certificate, or None if they cannot verify it at all."""
    try:
        return chain_expiry(pair.certificate, authorities)
    except ValueError:
        return None


def _explain_unreadable(secret: Manifest, *keys: str) -> str:
    """Returns why a member could not parse the Secret's PEM data under one of `keys`, or an empty string."""
    try:
        for key in keys:
            (pem_files.private_key if key == "tls.key" else pem_files.certificates)(read_data(secret, key), key)
    except TlsError as e:
        return str(e)
    return ""


def _read_provided_cas(world: ObservedState) -> bytes:
    """Returns the unexpired CAs in the Secret that `spec.tls.secretName` names.

    Members never report that they trust an expired CA. If the result included an expired CA, the operator would wait
    forever for that report.
    """
    now = datetime.fromtimestamp(world.now, UTC)
    try:
        return merge_bundles(pem_files.certificates(_read_cas(world.given_certificate), AUTHORITY_KEY), b"", now)
    except TlsError:
        return b""


def _is_urgent(key_pair: KeyPair, authorities: bytes, now: datetime) -> bool:
    """Returns True if the current certificate or its CA is about to expire.

    The operator must then switch to a new CA without waiting until the members and applications trust that CA.
    """
    until = _compute_expiry(key_pair, authorities)
    if until is None:
        return True
    certificate = parse_certificates(key_pair.certificate)[0]
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    return until - now < min(URGENT_BEFORE, lifetime / 6)


def _is_trusted(world: ObservedState, issuer: _Issuer, now: datetime) -> bool:
    """Returns True if the members may start presenting a certificate from a new CA.

    Every member must report that it trusts the CA. If the operator created the CA, applications must also have had time
    to trust it. A user can skip that delay with the annotation `oarlock.dev/ca-trusted`, which confirms that the
    applications trust the CA.
    """
    if list_distrusting(world, issuer.id):
        return False
    is_confirmed_by_user = world.cluster.annotations.get(names.TRUSTED_ANNOTATION) == issuer.id
    return (
        issuer.given is not None
        or is_confirmed_by_user
        or issuer.since is None
        or now - issuer.since >= CA_PUBLICATION_PERIOD
    )


def list_distrusting(world: ObservedState, ca_id: str) -> list[MemberObservation]:
    """Returns the members that must still report that they trust this CA."""
    lagging = []
    for seen in world.observations:
        presented = seen.status.certificate if seen.status is not None else None
        is_trusting = presented is not None and set(ca_id.split(",")) <= set(presented.authorities)
        if not is_trusting and seen.pod.tls_stage is not TlsStage.PLAIN and not can_skip(world, seen):
            lagging.append(seen)
    return lagging


def merge_bundles(new: bytes, old: bytes, now: datetime) -> bytes:
    """Merges two PEM bundles, with the new certificates first, and drops duplicates and expired certificates."""
    pems_by_id = {
        certificate_info.id: text
        for pem in (new, old)
        for certificate_info, text in _split_bundle(pem)
        if certificate_info.until > now
    }
    return b"".join(pems_by_id.values())


def _split_bundle(pem: bytes) -> Iterable[tuple[CertificateInfo, bytes]]:
    return [
        (certificate_info, text) for text in split_certificates(pem) for certificate_info in _parse_certificates(text)
    ]


def _join_ids(pem: bytes) -> str:
    return ",".join(sorted(certificate_info.id for certificate_info in _parse_certificates(pem)))


def _parse_certificates(pem: bytes) -> tuple[CertificateInfo, ...]:
    """Returns the certificates in a PEM bundle, or an empty tuple if it cannot be parsed."""
    try:
        return certificate_infos(pem)
    except ValueError:
        return ()


def _read_cas(secret: Manifest | None) -> bytes:
    return read_data(secret, AUTHORITY_KEY)


def read_data(secret: Manifest | None, key: str) -> bytes:
    try:
        return base64.b64decode((secret or {}).get("data", {}).get(key) or "")
    except ValueError:
        return b""


def _read_annotation(secret: Manifest | None, key: str) -> str:
    return str((secret or {"metadata": {}})["metadata"].get("annotations", {}).get(key, ""))


def _parse_time(text: str) -> datetime | None:
    """Parses the time in an annotation. Returns None if it is absent or invalid, for example after a manual edit."""
    try:
        return datetime.fromisoformat(text).astimezone(UTC)
    except ValueError:
        return None
