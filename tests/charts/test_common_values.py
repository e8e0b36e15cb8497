"""Both charts put `commonLabels` and `commonAnnotations` on every object, and reject the reserved keys."""

from pathlib import Path

import pytest
from tests.charts.rendering import CLUSTER, MONITORING, OPERATOR, PRODUCTION, manifests, run, sets

from oarlock_operator.settings import Settings

KEEP = "helm.sh/resource-policy"
COMMON = {"commonLabels": {"team": "2027"}, "commonAnnotations": {"owner": "a: b", KEEP: "no"}}
FLAGS = {OPERATOR: ("--set=replicas=2",), CLUSTER: ("-f", PRODUCTION, "--set=archive.destination.s3.bucket=archive")}


@pytest.mark.parametrize("chart", FLAGS, ids=lambda chart: chart.name)
def test_every_object_has_the_common_metadata(chart: Path) -> None:
    for key, manifest in manifests(chart, *FLAGS[chart], "--api-versions", MONITORING, **COMMON).items():
        spec = manifest.get("spec", {})
        for meta in (manifest["metadata"], spec.get("template", manifest)["metadata"]):
            assert (meta["labels"]["team"], meta["annotations"]["owner"]) == ("2027", "a: b"), key
        assert "team" not in str(spec.get("selector")), key
        if manifest["kind"] in ("PersistentVolumeClaim", "CustomResourceDefinition"):
            assert manifest["metadata"]["annotations"][KEEP] == "keep"
        if manifest["kind"] == "RaftCluster":
            assert {field: spec[field] for field in COMMON} == COMMON


def test_operator_receives_the_metadata_of_its_leader_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    deployment = manifests(OPERATOR, replicas=2, **COMMON)["Deployment/op-oarlock-operator"]
    for variable in deployment["spec"]["template"]["spec"]["containers"][0]["env"]:
        monkeypatch.setenv(variable["name"], variable.get("value", "ns"))
    expected = {"labels": COMMON["commonLabels"], "annotations": COMMON["commonAnnotations"]}
    assert Settings().leader_lease_metadata == expected


@pytest.mark.parametrize("chart", FLAGS, ids=lambda chart: chart.name)
@pytest.mark.parametrize(
    ("field", "key"), [("commonLabels", "app.kubernetes.io/name"), ("commonAnnotations", "oarlock.dev/paused")]
)
def test_reserved_key_is_rejected(chart: Path, field: str, key: str) -> None:
    assert f"{field} must not set {key}" in run("template", "op", chart, *sets({field: {key: "a"}})).stderr
