"""The field managers across a restore in place. tests/apiserver checks the result with Helm and kubectl."""

import pytest

from oarlock_kubectl.restore.spec import build_cluster_manifest
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.planner.saved_field_managers import CREATOR, LAST_APPLIED, RESTORER, build_managers_patch


def entry(manager: str, part: str, *fields: str) -> Manifest:
    return {"manager": manager, "operation": "Apply", "fieldsV1": {f"f:{part}": {f"f:{name}": {} for name in fields}}}


OLD = {
    "name": "demo",
    "annotations": {LAST_APPLIED: "{}"},
    "managedFields": [
        entry("helm", "spec", "image", "bootstrap"),
        entry(names.STATUS_MANAGER, "status", "leader"),
        entry(names.FINAL_MANAGER, "metadata", "finalizers"),
    ],
}


def restore(old: Manifest, *later: Manifest) -> Manifest:
    """Returns the metadata of the re-created RaftCluster."""
    manifest, _ = build_cluster_manifest("demo", {}, {"metadata": old, "spec": {}}, None)
    created = [entry(CREATOR, "spec", "image", "bootstrap"), *later]
    return {**manifest["metadata"], "namespace": "a", "resourceVersion": "1", "managedFields": created}


def reinstate(meta: Manifest) -> Manifest:
    patch = build_managers_patch(meta)
    assert patch is not None
    return dict(patch["metadata"])


def owners(meta: Manifest) -> dict[str, set[str]]:
    return {item["manager"]: set(item["fieldsV1"].get("f:spec", ())) for item in reinstate(meta)["managedFields"]}


def test_only_the_managers_of_kept_fields_are_reinstated() -> None:
    assert owners(restore(OLD)) == owners(restore(restore(OLD))) == {"helm": {"f:image"}, RESTORER: {"f:bootstrap"}}


def test_upgrade_before_the_reinstatement_adds_to_the_saved_fields() -> None:
    assert owners(restore(OLD, entry("helm", "spec", "logLevel")))["helm"] == {"f:image", "f:logLevel"}


def test_last_applied_configuration_is_hidden_from_kubectl_create() -> None:
    assert LAST_APPLIED not in restore(OLD)["annotations"]
    assert reinstate(restore(restore(OLD)))["annotations"][LAST_APPLIED] == "{}"


@pytest.mark.parametrize("text", ["{", "{}", '[{"manager": "helm"}]'])
def test_damaged_annotation_is_ignored(text: str) -> None:
    assert build_managers_patch(restore(OLD) | {"annotations": {names.MANAGERS_ANNOTATION: text}}) is None
