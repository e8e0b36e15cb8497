#!/usr/bin/env python3
"""Everything that is generated and checked in: the CRDs (from the models), docs/crd.md, the values in docs/helm.md,
manifests/install.yaml, the Grafana dashboard in the chart and as a manifest, the alerts in the chart and in
docs/runbook.md, and docs/metrics.md.

    render.py --write     write them
    render.py --check     say which differ, and fail

install.yaml is the chart, rendered by real Helm with default values, behind the Namespace it goes to; without the
dashboard, which is a manifest of its own, and without the hooks of `helm test`, which `kubectl apply` would just run.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT)]

from charts.dashboards import oarlock as dashboard  # noqa: E402
from tools import error_reference, helm, metrics, reference, values  # noqa: E402

from charts import alerts  # noqa: E402
from oarlock_operator import crd, names  # noqa: E402

NAMESPACE = "oarlock-system"
CHART = ROOT / "charts/oarlock-operator"
KUBE_VERSION = "1.36.3"
UNINSTALL = (
    f"kubectl -n {NAMESPACE} delete deployment,service,serviceaccount,clusterrole,clusterrolebinding "
    "-l app.kubernetes.io/name=oarlock-operator,app.kubernetes.io/instance=oarlock-operator"
)

HEAD = f"""\
# Rendered from charts/oarlock-operator by tools/render.py. Do not edit.
#
#   kubectl apply -f install.yaml
#
# WARNING: do not uninstall with `kubectl delete -f install.yaml`. That deletes the CustomResourceDefinitions, and with
# them every RaftCluster, its pods and possibly its volumes. This command removes only the operator (docs/helm.md):
#
#   {UNINSTALL}
#
apiVersion: v1
kind: Namespace
metadata:
  name: {NAMESPACE}
  labels:
    pod-security.kubernetes.io/enforce: restricted
"""


def install() -> str:
    """manifests/install.yaml."""
    command = [helm.path(), "template", "oarlock-operator", CHART, "--namespace", NAMESPACE]
    done = subprocess.run(
        [*map(str, command), "--kube-version", KUBE_VERSION, "--skip-tests", "--set", "dashboard.configMap=false"],
        check=True,
        capture_output=True,
        text=True,
    )
    return HEAD + done.stdout


def page() -> str:
    """docs/crd.md: the tables are made anew, the rest stays."""
    return reference.fill((ROOT / "docs/crd.md").read_text())


def helm_page() -> str:
    """docs/helm.md: its tables are made anew, the rest stays."""
    return values.fill((ROOT / "docs/helm.md").read_text())


def runbook() -> str:
    """docs/runbook.md: the table of alerts is made anew, the rest stays."""
    text, count = reference.MARKED.subn(
        lambda match: f"{match[1]}{alerts.table()}{match[3]}", (ROOT / alerts.RUNBOOK).read_text()
    )
    if count != 1:
        raise ValueError(f"{alerts.RUNBOOK} needs one mark for the table of alerts, and has {count}")
    return text


def main(arguments: list[str]) -> int:
    if arguments not in (["--write"], ["--check"]):
        print(__doc__, file=sys.stderr)
        return 2
    stale = []
    # In this order: Helm reads the CRDs from the chart's files.
    for file, render in (
        (CHART / "files/raftclusters.yaml", crd.render),
        (CHART / "files/raftusers.yaml", lambda: crd.render(names.USER_PLURAL)),
        (CHART / "files/raftbackups.yaml", lambda: crd.render(names.BACKUP_PLURAL)),
        (CHART / "files/raftbackupschedules.yaml", lambda: crd.render(names.SCHEDULE_PLURAL)),
        (ROOT / "docs/crd.md", page),
        (ROOT / "docs/helm.md", helm_page),
        (ROOT / "docs/api.md", lambda: error_reference.render((ROOT / "docs/api.md").read_text())),
        (ROOT / alerts.RUNBOOK, runbook),
        (ROOT / "docs/metrics.md", metrics.render),
        (CHART / "files/alerts.yaml", alerts.rules),
        (CHART / "files/dashboards/oarlock.json", dashboard.render),
        (ROOT / "manifests/grafana-dashboard.yaml", lambda: dashboard.config_map(dashboard.render())),
        (ROOT / "manifests/install.yaml", install),
    ):
        text = render()
        if file.exists() and file.read_text() == text:
            continue
        if arguments == ["--write"]:
            file.parent.mkdir(exist_ok=True)
            file.write_text(text)
        else:
            stale.append(file)
    for file in stale:
        print(f"{file.relative_to(ROOT)} is stale: run tools/render.py --write", file=sys.stderr)
    return bool(stale)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
