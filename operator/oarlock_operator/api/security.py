"""Defines a cluster's security settings, and how earlier settings apply where a spec omits them. This module is pure.

An omission never weakens a cluster, because an older manifest, `kubectl replace` or a Helm rollback omits a field
without anyone's intent. Only protections are carried over. An opt-out applies only while the spec states it, so a
record can never turn a protection off. See safety rule 64 (secure defaults).
"""

from collections.abc import Iterable
from contextlib import suppress

from pydantic import ValidationError

from .. import names
from .base import Manifest, Model, ReadOnlyManifest
from .network_policy import NetworkPolicySettings
from .spec import Auth, Spec, Tls


class Security(Model):
    """The fields of a spec that protect a cluster."""

    tls: Tls | None = None
    auth: Auth | None = None
    network_policy: NetworkPolicySettings | None = None

    @staticmethod
    def of(spec: Spec) -> Security:
        return Security(tls=spec.tls, auth=spec.auth, network_policy=spec.network_policy)

    def to_manifest(self) -> Manifest:
        return self.model_dump(mode="json", by_alias=True, exclude_none=True)


def select_protections(settings: Security) -> Security:
    """Returns the settings without their opt-outs."""
    tls, auth, policy = settings.tls, settings.auth, settings.network_policy or NetworkPolicySettings()
    if tls is not None:
        tls = tls.model_copy(update={"client_ca": tls.enabled_client_ca, "ops_port": tls.ops_port or None})
    limits = NetworkPolicySettings(clients_from=policy.allowed_clients, metrics_from=policy.allowed_scrapers)
    return Security(
        tls=tls if tls is not None and tls.mode != "Off" else None,
        auth=auth if auth is not None and auth.enabled else None,
        network_policy=limits if limits != NetworkPolicySettings() else None,
    )


def fill_omitted(stated: Security, earlier: Security) -> Security:
    """Returns the stated settings, with the protections of `earlier` wherever a field is omitted.

    A client CA cannot work without TLS. If the spec only turns TLS off, clients therefore need a token instead.
    """
    kept = select_protections(earlier)
    tls, auth = _fill_section(stated.tls, kept.tls, "client_ca", "ops_port"), stated.auth or kept.auth
    if tls is not None and tls.mode == "Off":
        loses_client_ca = tls.client_ca is not None and tls.client_ca.enabled is not False
        tls, auth = stated.tls, auth or (Auth() if loses_client_ca else None)
    return Security(
        tls=tls,
        auth=auth,
        network_policy=_fill_section(stated.network_policy, kept.network_policy, "clients_from", "metrics_from"),
    )


def _fill_section[Section: (Tls, NetworkPolicySettings)](
    stated: Section | None, kept: Section | None, *fields: str
) -> Section | None:
    if stated is None or kept is None:
        return stated or kept
    return stated.model_copy(update={name: getattr(kept, name) for name in fields if getattr(stated, name) is None})


def list_filled_fields(stated: Security, effective: Security) -> list[str]:
    """Returns the paths of the fields that `effective` has although the spec omits them."""
    sections, paths = stated.to_manifest(), []
    for name, section in effective.to_manifest().items():
        paths += [f"{name}.{key}" for key in section if key not in sections[name]] if name in sections else [name]
    return [f"spec.{path}" for path in paths]


def parse_records(claims: Iterable[ReadOnlyManifest]) -> list[Security]:
    """Returns the distinct protections that these PVCs record."""
    annotations = (claim.get("metadata", {}).get("annotations", {}) for claim in claims)
    records = []
    for text in dict.fromkeys(found.get(names.SECURITY_ANNOTATION, "") for found in annotations):
        with suppress(ValidationError):  # The annotation is missing, or someone has edited it by hand.
            records.append(Security.model_validate_json(text))
    return records


def effective_spec(cluster: ReadOnlyManifest) -> Manifest:
    """Returns the spec of a RaftCluster object, with the protections from its status wherever a field is omitted."""
    spec = dict(cluster.get("spec") or {})
    if recorded := (cluster.get("status") or {}).get("security"):
        stated = Security.model_validate(spec)
        before, after = stated.to_manifest(), fill_omitted(stated, Security.model_validate(recorded)).to_manifest()
        spec |= {name: section for name, section in after.items() if section != before.get(name)}
    return spec


def state_explicitly(spec: ReadOnlyManifest, *, authenticates: bool) -> Manifest:
    """Returns the effective spec of an existing cluster, such that the defaults of a new cluster do not change it.

    Authentication can be enabled although the spec has no `auth`, so `authenticates` must come from the members or from
    a backup.
    """
    return {"tls": {"mode": "Off"}, "auth": {"enabled": authenticates}, **spec}
