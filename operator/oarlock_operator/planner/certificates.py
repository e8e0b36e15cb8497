"""Plans the members' shared certificate and its CA. This module is pure, and `controller/act.py` generates the keys.

* The certificate is always stored in a Secret that the operator manages, even if another issuer signed the certificate.
  This lets the operator change the trusted CAs before it changes the certificate.
* A new CA is first published alongside the old CA. The new CA starts signing once every member trusts it and it has
  been published for a day. The one-day delay is for applications, because they cannot report which CAs they trust.
  The operator discards the old CA's private key when it generates the new CA. The certificates that the old CA signed
  remain valid during the delay.
* An old CA stays trusted until all of its certificates have expired.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from oarlock.tls import CertificateInfo, TlsError, TlsPem, certificate_infos, matches_host, parse_certificates
from oarlock.tls import pem as pem_files
from oarlock.tls.ca import KeyPair, chain_expiry
from oarlock.tls.checks import chain_rejection, missing_usages

from .. import names
from ..api.base import Manifest
from ..diagnosis.tls_migration import needed, wanted
from ..state.observed import Cluster, ObservedState, pair_of
from ..state.tls_stage import TlsStage

CA_DAYS, AUTHORITY_ENDS = 3 * 365, timedelta(days=365)
DAYS, ENDS = 90, timedelta(days=30)  # a certificate's lifetime, and how long before expiry it is renewed
MISSING = "CertificateMissing"
SOON = timedelta(days=14)  # If a certificate expires this soon, its renewal is overdue and the status reports it.
# If a certificate expires this soon, it is replaced even if the new CA is not trusted yet. For a short-lived
# certificate, the threshold is a sixth of its lifetime instead.
LAST_MOMENT = timedelta(days=2)
NAMED_PODS = 9  # the largest `spec.replicas`
# An issuer's clock may be ahead by this much. The members wait until such a certificate becomes valid.
CLOCK_SKEW = timedelta(minutes=5)
PUBLISHED = timedelta(hours=24)

AUTHORITY_KEY = "ca.crt"
SIGNED_BY, SINCE, OLD_UNTIL = names.SIGNED_BY_ANNOTATION, f"{names.GROUP}/since", f"{names.GROUP}/old-until"

_CERTIFICATE = re.compile(b"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True, slots=True)
class MakeCa:
    """Generate a new CA for the operator. `live` is the existing CA Secret to replace, if there is one."""

    live: Manifest | None = field(repr=False)
    request: str  # the value of the rotation annotation to record as handled


@dataclass(frozen=True, slots=True)
class WriteCertificate:
    """Write the members' certificate. `live` is the existing Secret to replace, if there is one.

    `shown` holds the certificate and key to write. If `shown` is None, the CA `signer` issues a new certificate for the
    host names in `hosts`.
    """

    live: Manifest | None = field(repr=False)
    shown: KeyPair | None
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


def next_step(world: ObservedState) -> MakeCa | WriteCertificate | None:
    """Returns the step that generates a CA or writes the members' certificate.

    Returns None if nothing needs to change, or if no certificate can be issued. In the second case, the function
    `trouble` reports the cause.
    """
    cluster, now = world.cluster, datetime.fromtimestamp(world.now, UTC)
    if not needed(world):
        return None
    live, there = world.certificate, current(world)
    if wanted(world) is TlsStage.PLAIN and there is not None and there.until - now > ENDS:
        return None  # TLS is being disabled, so the certificate is needed for only a few more minutes.
    if (renewal := _authority_due(world, live, now)) is not None:
        return renewal
    issuer = _issuer(world)
    if issuer is None:
        return None
    shown = pair_of(live)
    signed_by, old_until = _annotation(live, SIGNED_BY), _time(_annotation(live, OLD_UNTIL))
    if shown is None:
        # Members may still be presenting the previous certificate, so its CAs stay trusted.
        authorities = _together(issuer.authorities, _authorities(live), now)
        annotations = {SIGNED_BY: issuer.id}
        if authorities != issuer.authorities:
            annotations[OLD_UNTIL] = (now + timedelta(days=DAYS)).isoformat()
        return WriteCertificate(live, issuer.given, issuer.signer, hosts(cluster), authorities, annotations)
    before = _shown(shown.certificate)[0]
    another = signed_by != issuer.id
    waits = another and not _urgent(shown, _authorities(live), now) and not _trusted(world, issuer, now)
    taken_up = another and not waits
    if waits:
        new, pair = False, shown
    elif issuer.given is not None:
        new, pair = issuer.given != shown, issuer.given
    else:
        lacks = not set(hosts(cluster)) <= set(before.names)
        new = another or lacks or before.until - now < ENDS
        pair = shown
    if taken_up:
        signed_by, old_until = issuer.id, before.until
    # Until the new CA starts signing, the old CA stays trusted because it signed the current certificate. If
    # `old_until` has already passed at that point, it refers to an even earlier CA.
    keeps = waits or old_until is None or now < old_until
    authorities = _together(issuer.authorities, _authorities(live) if keeps else b"", now)
    if not new and not taken_up and authorities == _authorities(live):
        return None
    annotations = {SIGNED_BY: signed_by} | ({OLD_UNTIL: old_until.isoformat()} if old_until and keeps else {})
    issued = pair if issuer.given is not None or not new else None
    return WriteCertificate(live, issued, issuer.signer, hosts(cluster), authorities, annotations)


def hosts(cluster: Cluster) -> tuple[str, ...]:
    """Returns every host name under which peers, clients or `kubectl port-forward` reach the members."""
    name, space, peers = cluster.name, cluster.namespace, f"*.{names.peers_service(cluster.name)}"
    places = ("", f".{space}", f".{space}.svc", f".{space}.svc.cluster.local")
    further = cluster.spec.tls.alternative_names if cluster.spec.tls is not None else ()
    own = (f"{one}{place}" for one in (name, peers) for place in places)
    # OpenSSL ignores a wildcard if only one label follows it, so these short names are listed one by one.
    short = (peers.replace("*", names.pod(name, ordinal)) for ordinal in range(NAMED_PODS))
    return tuple(dict.fromkeys((*own, *short, "localhost", "127.0.0.1", "::1", *map(_written, further))))


def _written(host: str) -> str:
    """Returns the host as a certificate lists it, with IP addresses in canonical form."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return host


def next_ca(world: ObservedState) -> str:
    """Returns the ID of the new CA if that CA has not signed the members' certificate yet, or an empty string."""
    issuer = _issuer(world)
    return issuer.id if world.certificate is not None and issuer is not None and signed_by(world) != issuer.id else ""


def current(world: ObservedState) -> CertificateInfo | None:
    """Returns the certificate that the members present."""
    pair = pair_of(world.certificate)
    return _shown(pair.certificate)[0] if pair is not None else None


def signed_by(world: ObservedState) -> str:
    return _annotation(world.certificate, SIGNED_BY)


def trouble(world: ObservedState) -> tuple[str, str] | None:
    """Returns a condition reason and message if the certificate is missing, unusable or about to expire."""
    tls, shown = world.cluster.spec.tls, current(world)
    if wanted(world) is not TlsStage.PLAIN and tls is not None and tls.secret_name and (why := _unfit(world)):
        more = (
            f" The members keep the previous certificate, valid until {shown.until:%Y-%m-%d %H:%M} UTC."
            if shown
            else ""
        )
        return MISSING, f"Secret {tls.secret_name} (spec.tls.secretName) {why}.{more}"
    speaks = any(pod.tls_stage is not TlsStage.PLAIN for pod in world.pods)
    pair = pair_of(world.certificate)
    if shown is None or pair is None or not speaks:
        return None
    until = _expiry(pair, _authorities(world.certificate)) or shown.until
    if until.timestamp() - world.now > SOON.total_seconds():
        return None
    what = "certificate" if until == shown.until else "CA or intermediate CA"
    why = (
        f"Renew Secret {tls.secret_name}"
        if tls is not None and tls.secret_name
        else "See the condition Progressing for the cause"
    )
    return (
        "CertificateExpires",
        f"The members' {what} is valid until {until:%Y-%m-%d %H:%M} UTC and has not been renewed. {why}.",
    )


def _authority_due(world: ObservedState, live: Manifest | None, now: datetime) -> MakeCa | None:
    """Returns a step that generates a new CA if one is due.

    A CA rotation starts only after the previous rotation has finished.
    """
    cluster = world.cluster
    if cluster.spec.tls is not None and cluster.spec.tls.secret_name:
        return None
    secret = world.children.get(f"Secret/{names.ca_secret(cluster.name)}")
    asked = cluster.annotations.get(names.ROTATE_CA_ANNOTATION, "")
    done = _annotation(secret, names.ROTATE_CA_ANNOTATION)
    pair = world.authority
    if pair is None:
        return MakeCa(secret, asked)
    shown = _shown(pair.certificate)[0]
    if live is None:
        return None
    if _annotation(live, SIGNED_BY) != shown.id:
        # The operator's CA is replaced if it was published earlier and has since left the trust bundle. If the CA were
        # reused, applications would not get a day to trust it again.
        since, forgotten = _time(_annotation(secret, SINCE)), shown.id not in _ids(_authorities(live))
        return MakeCa(secret, asked) if forgotten and since and now - since >= PUBLISHED else None
    return MakeCa(secret, asked) if asked not in ("", done) or shown.until - now < AUTHORITY_ENDS else None


def _issuer(world: ObservedState) -> _Issuer | None:
    cluster = world.cluster
    if cluster.spec.tls is not None and cluster.spec.tls.secret_name:
        given = pair_of(world.given_certificate)
        if given is None or _unfit(world):
            return None
        authorities = _given_authorities(world)
        return _Issuer(_ids(authorities), authorities, given=given)
    secret = world.children.get(f"Secret/{names.ca_secret(cluster.name)}")
    pair = world.authority
    if pair is None:
        return None
    since = _time(_annotation(secret, SINCE))
    return _Issuer(_ids(pair.certificate), pair.certificate, signer=pair, since=since)


def _unfit(world: ObservedState) -> str:
    """Returns what is wrong with the Secret in `spec.tls.secretName`, or an empty string if it is usable.

    The result completes a sentence that starts with "Secret NAME".
    """
    secret, cluster = world.given_certificate, world.cluster
    if secret is None:
        return "does not exist yet. Create it with the keys tls.crt, tls.key and ca.crt"
    pair = pair_of(secret)
    if (why := _unreadable(secret, "tls.crt", "tls.key")) or pair is None:
        why = why or "the key does not match the first certificate, or one of them is damaged"
        return f"does not contain a matching tls.crt and tls.key in PEM format: {why}"
    if _authorities(secret) and (why := _unreadable(secret, AUTHORITY_KEY)):
        return f"has an unusable CA file: {why}"
    if not (authorities := _given_authorities(world)):
        if _authorities(secret):
            return "has a ca.crt in which every certificate has expired or is damaged"
        return (
            "has no ca.crt, which the members need to verify each other. With cert-manager, use an issuer that "
            "provides its CA certificate"
        )
    shown = _shown(pair.certificate)[0]
    needed = f"*.{names.peers_service(cluster.name)}.{cluster.namespace}.svc"
    pods = {*(pod.name for pod in world.pods), *(names.pod(cluster.name, n) for n in range(cluster.spec.replicas))}
    if not all(matches_host(shown.names, needed.replace("*", pod)) for pod in pods):
        return (
            f"holds a certificate {shown}. That certificate is unusable, because the members need {needed} among its "
            "names"
        )
    if shown.until.timestamp() <= world.now:
        return f"holds a certificate that has expired ({shown})"
    start = parse_certificates(pair.certificate)[0].not_valid_before_utc
    if (start - CLOCK_SKEW).timestamp() > world.now:
        return f"holds a certificate that is not yet valid: it starts at {start:%Y-%m-%d %H:%M} UTC"
    missing = missing_usages(pair.certificate)
    # A cluster with one member does not need the clientAuth usage. However, if the current certificate has clientAuth,
    # the member loads a replacement only if the replacement has clientAuth too.
    in_use = pair_of(world.certificate)
    as_client = len(pods) > 1 or (in_use is not None and not missing_usages(in_use.certificate))
    if "serverAuth" in missing or (missing and as_client):
        return f"holds a certificate without the usage {' and '.join(missing)}; members need serverAuth and clientAuth"
    return _unfit_chain(pair, authorities, world.now, as_client=as_client)


def _unfit_chain(pair: KeyPair, authorities: bytes, now: float, *, as_client: bool) -> str:
    """Returns why the members would fail to verify this certificate with these CAs, or an empty string."""
    until = _expiry(pair, authorities)
    if until is None:
        return "has a tls.crt that was not signed by its ca.crt, or that lacks an intermediate certificate"
    if until.timestamp() <= now:
        return f"has an intermediate certificate in tls.crt that expired at {until:%Y-%m-%d %H:%M} UTC"
    files = pem_files.certificates(pair.certificate, "tls.crt"), pem_files.private_key(pair.key, "tls.key")
    why = chain_rejection(TlsPem(*files, authorities), as_client=as_client)
    return f"holds a certificate that members would reject: {why}" if why else ""


def _expiry(pair: KeyPair, authorities: bytes) -> datetime | None:
    """Returns the time until which these CAs can verify the certificate, or None if they cannot verify it at all."""
    try:
        return chain_expiry(pair.certificate, authorities)
    except ValueError:
        return None


def _unreadable(secret: Manifest, *keys: str) -> str:
    """Returns why a member could not parse the Secret's PEM data under one of `keys`, or an empty string."""
    try:
        for key in keys:
            (pem_files.private_key if key == "tls.key" else pem_files.certificates)(_data(secret, key), key)
    except TlsError as e:
        return str(e)
    return ""


def _given_authorities(world: ObservedState) -> bytes:
    """Returns the unexpired CAs in the Secret that `spec.tls.secretName` names.

    Members never report that they trust an expired CA. If the result included an expired CA, the operator would wait
    forever for that report.
    """
    now = datetime.fromtimestamp(world.now, UTC)
    try:
        return _together(pem_files.certificates(_authorities(world.given_certificate), AUTHORITY_KEY), b"", now)
    except TlsError:
        return b""


def _urgent(shown: KeyPair, authorities: bytes, now: datetime) -> bool:
    """Returns True if the current certificate or its CA is about to expire.

    The operator must then switch to a new CA without waiting until the members and applications trust that CA.
    """
    until = _expiry(shown, authorities)
    if until is None:
        return True
    certificate = parse_certificates(shown.certificate)[0]
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    return until - now < min(LAST_MOMENT, lifetime / 6)


def _trusted(world: ObservedState, issuer: _Issuer, now: datetime) -> bool:
    """Returns True if the members may start presenting a certificate from a new CA.

    Every member must report that it trusts the CA. If the operator created the CA, applications must also have had time
    to trust it. A user can skip that delay with the annotation `oarlock.dev/ca-trusted`, which confirms that the
    applications trust the CA.
    """
    ids = set(issuer.id.split(","))
    for seen in world.seen:
        if seen.pod.tls_stage is TlsStage.PLAIN:
            continue
        shows = seen.status.certificate if seen.status is not None else None
        if shows is None or not ids <= set(shows.authorities):
            return False
    said = world.cluster.annotations.get(names.TRUSTED_ANNOTATION) == issuer.id
    return issuer.given is not None or said or issuer.since is None or now - issuer.since >= PUBLISHED


def _together(new: bytes, old: bytes, now: datetime) -> bytes:
    """Merges two PEM bundles, with the new certificates first, and drops duplicates and expired certificates."""
    found = {shown.id: text for pem in (new, old) for shown, text in _each(pem) if shown.until > now}
    return b"".join(found.values())


def _each(pem: bytes) -> Iterable[tuple[CertificateInfo, bytes]]:
    return [(shown, text + b"\n") for text in _CERTIFICATE.findall(pem) for shown in _shown(text)]


def _ids(pem: bytes) -> str:
    return ",".join(sorted(shown.id for shown in _shown(pem)))


def _shown(pem: bytes) -> tuple[CertificateInfo, ...]:
    """Returns the certificates in a PEM bundle, or an empty tuple if it cannot be parsed."""
    try:
        return certificate_infos(pem)
    except ValueError:
        return ()


def _authorities(secret: Manifest | None) -> bytes:
    return _data(secret, AUTHORITY_KEY)


def _data(secret: Manifest | None, key: str) -> bytes:
    try:
        return base64.b64decode((secret or {}).get("data", {}).get(key) or "")
    except ValueError:
        return b""


def _annotation(secret: Manifest | None, key: str) -> str:
    return str((secret or {"metadata": {}})["metadata"].get("annotations", {}).get(key, ""))


def _time(text: str) -> datetime | None:
    """Parses the time in an annotation. Returns None if it is absent or invalid, for example after a manual edit."""
    try:
        return datetime.fromisoformat(text).astimezone(UTC)
    except ValueError:
        return None
