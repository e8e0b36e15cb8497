"""Whatever the charts render, Kubernetes 1.34 to 1.37 know: kubeconform, strictly, over a matrix of values."""

import re
import shutil
from pathlib import Path
from typing import Any

import pytest
from tests.charts.matrix import FULL, MATRIX
from tests.charts.rendering import CLUSTER, MONITORING, OPERATOR, ROOT, crds, template
from tests.support.manual import CURRENT
from tools.checks import conform

pytestmark = pytest.mark.skipif(not shutil.which("go"), reason="needs Go, to compile kubeconform")


@pytest.mark.parametrize("kubernetes", conform.KUBERNETES)
@pytest.mark.parametrize(("chart", "values"), MATRIX.values(), ids=MATRIX.keys())
def test_rendered_charts_conform_to_the_kubernetes_schemas(
    chart: Path, values: dict[str, Any], kubernetes: str
) -> None:
    rendered = template(chart, "--kube-version", kubernetes, **values)
    assert conform.conforms(rendered, kubernetes, crds()) == ""


@pytest.mark.parametrize("kubernetes", conform.KUBERNETES)
def test_manifests_conform_to_the_kubernetes_schemas(kubernetes: str) -> None:
    files = sorted((ROOT / "manifests").rglob("*.yaml"))
    assert len(files) >= 3
    for file in files:
        assert conform.conforms(file.read_text(), kubernetes, crds()) == "", file


@pytest.mark.parametrize(("chart", "values"), MATRIX.values(), ids=MATRIX.keys())
def test_flux_substitution_leaves_the_rendered_charts_unchanged(chart: Path, values: dict[str, Any]) -> None:
    assert conform.damaged_by_flux(template(chart, "--api-versions", MONITORING, **values)) == []


def test_flux_substitution_leaves_the_manifests_and_examples_unchanged() -> None:
    files = [file for directory in ("manifests", "examples") for file in (ROOT / directory).rglob("*.yaml")]
    texts = [file.read_text() for file in files] + [
        block.text for block in CURRENT.blocks() if block.language == "yaml"
    ]
    objects = [text for text in texts if re.search(r"^kind: ", text, re.MULTILINE)]
    assert len(objects) > 6
    assert conform.damaged_by_flux("\n---\n".join(objects)) == []


def test_flux_substitution_damages_unprotected_objects() -> None:
    dashboard = (ROOT / "manifests/grafana-dashboard.yaml").read_text()
    (error,) = conform.damaged_by_flux(dashboard.replace("substitute: disabled", "substitute: enabled"))
    assert "strict mode" in error
    assert conform.damaged_by_flux("{kind: Pod, metadata: {name: a}, spec: $$}") == ["Pod/a: changed"]


def test_monitors_conform_to_the_prometheus_operator_schemas() -> None:
    assert conform.monitors(template(OPERATOR, "--api-versions", MONITORING)) == 4
    assert conform.monitors(template(OPERATOR, **FULL)) == 4
    assert conform.monitors(template(OPERATOR)) == 0
    assert conform.monitors(template(CLUSTER, metrics__podMonitor="Always")) == 1


@pytest.mark.parametrize(
    ("before", "after"),
    [("serviceAccountName:", "serviceAcountName:"), ("replicas: 1", 'replicas: "one"')],
)
@pytest.mark.parametrize("kubernetes", conform.KUBERNETES)
@pytest.mark.long
def test_a_misspelt_manifest_does_not_conform(kubernetes: str, before: str, after: str) -> None:
    rendered = template(OPERATOR)
    assert before in rendered
    assert "Deployment" in conform.conforms(rendered.replace(before, after), kubernetes, crds())


@pytest.mark.parametrize(("before", "after"), [("size:", "sise:"), ("whenScaled: Retain", "whenScaled: Keep")])
def test_a_field_that_the_crd_lacks_does_not_conform(before: str, after: str) -> None:
    rendered = template(CLUSTER)
    assert before in rendered
    assert "RaftCluster" in conform.conforms(rendered.replace(before, after), conform.KUBERNETES[-1], crds())


@pytest.mark.parametrize(("before", "after"), [("matchLabels:", "matchLabel:"), ("any: true", "any: all")])
def test_misspelled_monitor_field_fails_validation(before: str, after: str) -> None:
    monitors = template(OPERATOR, "--show-only", "templates/monitors.yaml", "--api-versions", MONITORING)
    assert before in monitors
    with pytest.raises(ValueError, match="Monitor"):
        conform.monitors(monitors.replace(before, after))


def test_misspelled_alert_field_fails_validation() -> None:
    alerts = template(OPERATOR, "--show-only", "templates/alerts.yaml", "--api-versions", MONITORING)
    with pytest.raises(ValueError, match="PrometheusRule"):
        conform.monitors(alerts.replace("annotations:", "anotations:"))
