"""Checks with Prometheus's own relabeling that members with `spec.etcdMetrics` get the job label of etcd's alerts."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from tests.charts.rendering import OPERATOR, manifests
from tests.support.manual import DOCS

from oarlock_operator import names

pytestmark = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool (Debian: prometheus)")


def meta_label(kind: str, key: str) -> str:
    return f"__meta_kubernetes_pod_{kind}_{re.sub(r'[^a-z]', '_', key)}"


def test_only_pods_with_the_annotation_get_a_job_for_their_cluster(tmp_path: Path) -> None:
    monitor = manifests(OPERATOR, metrics__podMonitor="Always")["PodMonitor/op-oarlock-operator-members"]
    rules = [
        {field.replace("Label", "_label"): value for field, value in rule.items()}
        for rule in monitor["spec"]["podMetricsEndpoints"][0]["relabelings"]
    ]
    documented = re.findall(r"```yaml\n(- source_labels:.*?)```", (DOCS / "reference/etcd.md").read_text(), re.S)
    assert yaml.safe_load(documented[0]) == rules[-1:]

    pod = {meta_label("label", key): value for key, value in names.labels("db").items()}
    pod["__meta_kubernetes_namespace"] = "shop"
    annotated = pod | {meta_label("annotation", names.ETCD_METRICS_ANNOTATION): "true"}
    targets = [{"targets": ["127.0.0.1:1"], "labels": pod}, {"targets": ["127.0.0.1:2"], "labels": annotated}]
    file = tmp_path / "prometheus.yml"
    job = {"job_name": "members", "static_configs": targets, "relabel_configs": rules}
    file.write_text(json.dumps({"scrape_configs": [job]}))
    # The command only discovers the targets, and scrapes nothing. It always runs until its timeout.
    output = subprocess.check_output(["promtool", "check", "service-discovery", "--timeout=5s", file, "members"])
    assert sorted(target["labels"]["job"] for target in json.loads(output)) == ["etcd/shop/db", "members"]
