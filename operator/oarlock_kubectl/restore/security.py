"""Chooses the TLS and authentication of a restored cluster. This module is pure.

The operator secures every new RaftCluster that omits these settings, and a restore always creates a new RaftCluster. A
restore under the original's name therefore states them, so that its applications can still connect. A copy has no
applications yet, so it omits whatever its original omits. See safety rule 64 (secure defaults).
"""

from collections.abc import Iterable, Mapping
from typing import Any

from oarlock_kubectl.doctor.finding import SECURING_GUIDE
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.security import Security, effective_spec, state_explicitly
from oarlock_operator.api.status import Status


def read_authentication(cluster: ReadOnlyManifest) -> bool | None:
    """Returns whether the cluster requires tokens, or None if only its members or a backup can tell."""
    spec, status = effective_spec(cluster), Status.model_validate(cluster.get("status") or {})
    if "auth" in spec:
        return bool(spec["auth"].get("enabled", True))
    reason = next((condition.reason for condition in status.conditions if condition.type == "Secure"), "")
    if status.auth_left_enabled or (reason in ("Plaintext", "Secured") and not _has_client_ca(spec)):
        return True
    return False if reason == "Open" else None


def add_protections(spec: Mapping[str, Any], records: Iterable[Security]) -> dict[str, Any]:
    """Returns a backup's spec with the protections that the retained volumes record, because they are more recent."""
    result = dict(spec)
    for record in (record.to_manifest() for record in records):
        result |= {section: record[section] for section in ("tls", "auth") if section in record}
        result = effective_spec({"spec": result, "status": {"security": record}})
    return result


def keep_settings(spec: Mapping[str, Any], authenticates: bool | None) -> tuple[dict[str, Any], list[str]]:
    """Returns the spec of a cluster that replaces its original, and notes for the user.

    `auth` stays absent if `authenticates` is None, because `enabled: false` would disable authentication that someone
    has enabled by hand. It also stays absent with a client CA, to which the operator adds no authentication.
    """
    kept, notes = state_explicitly(spec, authenticates=bool(authenticates)), []
    if "auth" not in spec and _has_client_ca(spec) and not authenticates:
        del kept["auth"]
    elif "auth" not in spec and authenticates is None:
        del kept["auth"]
        notes.append(
            "warning: it is unknown whether the original required tokens, so the operator enables authentication. If "
            "your applications have no tokens, set spec.auth.enabled to false afterward"
        )
    elif "auth" not in spec and authenticates:
        notes.append("the original required tokens, so the new spec has auth.enabled: true")
    opt_outs = ["tls.mode: Off"] if "tls" not in spec else []
    opt_outs += ["auth.enabled: false"] if "auth" not in spec and kept.get("auth") == {"enabled": False} else []
    if opt_outs:
        notes.append(
            f"the new spec has {' and '.join(opt_outs)}, so that the original's applications can still connect. Only "
            f"an explicit value changes that: see {SECURING_GUIDE}"
        )
    return kept, notes


def describe_copy(spec: Mapping[str, Any]) -> list[str]:
    """Returns notes about the protections of a copy, including those that the operator adds."""
    notes = []
    if spec.get("tls", {}).get("mode") == "Off":
        notes.append("the copy uses no TLS, because the original has tls.mode: Off")
    else:
        notes.append("the copy uses TLS, with a new CA and certificate that the operator issues")
    if spec.get("auth", {}).get("enabled") is False:
        notes.append("the copy requires no tokens, because the original has auth.enabled: false")
    elif "auth" not in spec and _has_client_ca(spec):
        notes.append("the copy trusts the original's client CA, and requires tokens only if the backup does")
    else:
        notes.append(
            "the copy requires tokens, and gets its own client token. Its RaftUsers must be created separately"
        )
        if "auth" not in spec and "image" in spec:
            notes.append(f"if {spec['image']} is older than Oarlock 0.8, the copy waits until you change spec.image")
    return notes


def _has_client_ca(spec: Mapping[str, Any]) -> bool:
    tls = Security.model_validate(spec).tls
    return tls is not None and tls.enabled_client_ca is not None
