"""Tests which TLS and authentication `kubectl raft restore` gives to a replacement and to a copy."""

from typing import Any

import pytest
from tests.operator.kubectl.support import condition, entry

from oarlock_kubectl.restore.spec import build_cluster_manifest
from oarlock_operator.api.security import Security

OFF, DISABLED, ENABLED = {"mode": "Off"}, {"enabled": False}, {"enabled": True}
OPTED_OUT = {"tls": OFF, "auth": DISABLED}
CLIENT_CA = {"tls": {"clientCA": {"secretName": "clients"}}}
PROTECTED = {
    "tls": {"mode": "Required", "secretName": "mine", "opsPort": True},
    "auth": {"enabled": True, "userNamespaces": ["app"]},
    "networkPolicy": {"clientsFrom": []},
}


def restore(
    name: str,
    spec: dict[str, Any],
    status: dict[str, Any] | None = None,
    *,
    access_rights: bool | None = None,
    records: tuple[dict[str, Any], ...] = (),
) -> tuple[dict[str, Any], str]:
    """Restores the cluster `three`, whose RaftCluster is gone if `status` is None. Returns the spec and the notes."""
    original = None if status is None else {"metadata": {"name": "three"}, "spec": spec, "status": status}
    taken = entry(1, spec=spec, access_rights=access_rights).taken
    made, notes = build_cluster_manifest(name, {}, original, taken, [Security.model_validate(one) for one in records])
    return {key: value for key, value in made["spec"].items() if key != "bootstrap"}, " ".join(notes)


def reporting(reason: str) -> dict[str, Any]:
    return {"security": {}, "conditions": [condition("Secure", str(reason == "Secured"), reason)]}


@pytest.mark.parametrize(("status", "access_rights"), [(reporting("Open"), None), ({}, False), (None, False)])
def test_open_cluster_stays_open(status: dict[str, Any] | None, access_rights: bool | None) -> None:
    spec, notes = restore("three", {}, status, access_rights=access_rights)
    assert spec == OPTED_OUT
    assert "the new spec has tls.mode: Off and auth.enabled: false" in notes


@pytest.mark.parametrize(
    ("status", "access_rights"),
    [(reporting("Plaintext"), False), ({"authLeftEnabled": True}, False), ({}, True), (None, True)],
)
def test_authentication_that_the_spec_omits_stays_enabled(status: dict[str, Any] | None, access_rights: bool) -> None:
    assert restore("three", {}, status, access_rights=access_rights)[0] == {"tls": OFF, "auth": ENABLED}


@pytest.mark.parametrize("status", [{}, reporting("NoLeaderYet"), None])
def test_authentication_is_never_disabled_without_evidence(status: dict[str, Any] | None) -> None:
    spec, notes = restore("three", {}, status)
    assert spec == {"tls": OFF}
    assert "it is unknown whether the original required tokens" in notes


def test_protections_that_the_spec_omits_are_kept() -> None:
    spec, notes = restore("three", {}, {"security": PROTECTED})
    assert (Security.model_validate(spec), notes) == (Security.model_validate(PROTECTED), "")


@pytest.mark.parametrize("recorded", [{}, OPTED_OUT])
def test_volumes_that_were_secured_after_the_backup_keep_their_protections(recorded: dict[str, Any]) -> None:
    spec, _ = restore("three", recorded, access_rights=False, records=(PROTECTED,))
    assert Security.model_validate(spec) == Security.model_validate(PROTECTED)


@pytest.mark.parametrize("spec", [OPTED_OUT, CLIENT_CA])
def test_stated_settings_are_not_changed(spec: dict[str, Any]) -> None:
    assert restore("three", spec, reporting("Secured")) == (spec, "")


@pytest.mark.parametrize("status", [reporting("Open"), None])
def test_copy_gets_the_secure_defaults_unless_the_original_opted_out(status: dict[str, Any] | None) -> None:
    spec, notes = restore("copy", {"image": "node:0.7.0"}, status, access_rights=False)
    assert spec == {"image": "node:0.7.0"}
    for note in ("the copy uses TLS", "the copy requires tokens", "if node:0.7.0 is older than"):
        assert note in notes
    spec, notes = restore("copy", OPTED_OUT, status)
    assert spec == OPTED_OUT
    assert "the copy uses no TLS" in notes


def test_copy_gets_the_protections_that_the_original_omits() -> None:
    security = Security.model_validate(restore("copy", {}, {"security": PROTECTED})[0])
    assert security == Security.model_validate(PROTECTED | {"tls": {"opsPort": True}, "auth": {}})
