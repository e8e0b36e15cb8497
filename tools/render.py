#!/usr/bin/env python3
"""Writes or checks the generated files that are committed.

They are the CRDs, manifests, alerts, the dashboard, reference pages, and the protobuf descriptors with their type
stubs.

    render.py --write     write the files
    render.py --check     list the files that are out of date, and fail if there are any

manifests/install.yaml is a Namespace followed by the operator's chart, which Helm renders with the default values. It
omits the dashboard, which has its own manifest, and the hooks of `helm test`, which `kubectl apply` would run.
"""

import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT)]

from tools.console import runbook as console_runbook  # noqa: E402
from tools.generators import (  # noqa: E402
    cli_reference,
    cluster_chart,
    error_reference,
    metrics,
    protos,
    python_reference,
    reference,
    route_reference,
    values,
)
from tools.monitoring import alerts  # noqa: E402
from tools.monitoring.dashboards import oarlock as dashboard  # noqa: E402
from tools.programs import helm  # noqa: E402

from oarlock_operator import crd, names  # noqa: E402

NAMESPACE = "oarlock-system"
CHART = ROOT / "charts/oarlock-operator"
REFERENCE = ROOT / "docs/reference"
ETCD_ALERTS = REFERENCE / "etcd.md"
KUBE_VERSION = "1.37.3"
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
# them every RaftCluster, its pods and possibly its volumes. This command removes only the operator
# (docs/run/kubernetes.md#uninstall):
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
    """Returns the content of manifests/install.yaml."""
    command = [helm.path(), "template", "oarlock-operator", CHART, "--namespace", NAMESPACE]
    done = subprocess.run(
        [*map(str, command), "--kube-version", KUBE_VERSION, "--skip-tests", "--set", "dashboard.configMap=false"],
        check=True,
        capture_output=True,
        text=True,
    )
    return HEAD + done.stdout


def updated(name: str, fill: Callable[[str], str]) -> tuple[Path, Callable[[], str]]:
    """Returns a reference page that is partly written by hand, and the function that updates its generated tables."""
    return REFERENCE / name, lambda: fill((REFERENCE / name).read_text())


def fill_alerts(page: str) -> str:
    text, count = reference.MARKED.subn(lambda match: f"{match[1]}{alerts.table()}{match[3]}", page)
    if count != 1:
        raise ValueError(f"the alert reference needs one mark for its table, and has {count}")
    return text


def main(arguments: list[str]) -> int:
    if arguments not in (["--write"], ["--check"]):
        print(__doc__, file=sys.stderr)
        return 2
    problems = []
    # In this order: Helm reads the CRDs from the chart's files, and helm-values.md is made from values.yaml.
    for file, render in (
        (protos.PACKAGE / "descriptors.binpb", protos.descriptors),
        *((protos.PACKAGE / f"{source.stem}.pyi", partial(protos.stub, source)) for source in protos.SOURCES),
        (CHART / "files/raftclusters.yaml", crd.render),
        (CHART / "files/raftusers.yaml", lambda: crd.render(names.USER_PLURAL)),
        (CHART / "files/raftbackups.yaml", lambda: crd.render(names.BACKUP_PLURAL)),
        (CHART / "files/raftbackupschedules.yaml", lambda: crd.render(names.SCHEDULE_PLURAL)),
        updated("custom-resources.md", reference.fill),
        (cluster_chart.CHART / "values.schema.json", cluster_chart.render_schema),
        (cluster_chart.CHART / "values.yaml", cluster_chart.render_values),
        (reference.BACKUP_GUIDE, reference.render_backup_guide),
        updated("helm-values.md", values.fill),
        updated("http-api.md", route_reference.render),
        updated("errors.md", error_reference.render),
        (REFERENCE / "metrics.md", metrics.render),
        (ETCD_ALERTS, lambda: metrics.fill_etcd_table(ETCD_ALERTS.read_text())),
        (REFERENCE / "oarlock-command.md", cli_reference.oarlock_page),
        (REFERENCE / "kubectl-raft-command.md", cli_reference.kubectl_page),
        (REFERENCE / "python-api.md", python_reference.render),
        updated("alerts.md", fill_alerts),
        (console_runbook.TARGET, console_runbook.render),
        (CHART / "files/alerts.yaml", alerts.rules),
        (CHART / "files/dashboards/oarlock.json", dashboard.render),
        (ROOT / "manifests/grafana-dashboard.yaml", lambda: dashboard.config_map(dashboard.render())),
        (ROOT / "manifests/install.yaml", install),
    ):
        try:
            rendered = render()
        except helm.HelmUnavailable as error:
            problems.append(f"{file.relative_to(ROOT)} cannot be rendered: {error}")
            continue
        content = rendered.encode() if isinstance(rendered, str) else rendered
        if file.exists() and file.read_bytes() == content:
            continue
        if arguments == ["--write"]:
            file.parent.mkdir(exist_ok=True)
            file.write_bytes(content)
        else:
            problems.append(f"{file.relative_to(ROOT)} is stale: run tools/render.py --write")
    for problem in problems:
        print(problem, file=sys.stderr)
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
