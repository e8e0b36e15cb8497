"""Existing specs keep the Pod templates that the previous release rendered. A change restarts every member."""

import itertools
import json
import subprocess
from pathlib import Path

import pytest
from tests.support import releases

from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import Status
from oarlock_operator.resources.recorded_defaults import Defaults
from oarlock_operator.resources.statefulset import build_template
from oarlock_operator.state.observed import Cluster
from oarlock_operator.state.tls_stage import TlsStage

RENDER_WITH_RELEASE = """
import json, sys
from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import Status
from oarlock_operator.resources.recorded_defaults import Defaults
from oarlock_operator.resources.statefulset import build_template
from oarlock_operator.state.observed import Cluster
from oarlock_operator.state.tls_stage import TlsStage

for spec, stage, defaults in json.load(sys.stdin):
    cluster = Cluster("demo", "default", "uid", 1, "1", Spec.model_validate(spec), Status())
    rendered = build_template(cluster, "image", TlsStage(stage), Defaults.model_validate(defaults))
    print(json.dumps([rendered.hash, rendered.body]))
"""
POD = {
    "labels": {"team": "a"},
    "annotations": {"prometheus.io/scrape": "false"},
    "env": [{"name": "Z", "value": "1"}, {"name": "OARLOCK_MACHINE", "value": "bank:Bank"}],
    "serviceAccountName": "members",
    "securityContext": {},
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone"}],
    "volumes": [{"name": "extra", "emptyDir": {}}],
    "volumeMounts": [{"name": "extra", "mountPath": "/tmp"}],
}
VARIABLES = {"console": False, "keepRevisions": "all", "commandTimeoutSeconds": 60, "etcdMetrics": True}
SPECS = [
    {},
    *({name: value} for name, value in VARIABLES.items()),
    {"console": True, "keepRevisions": 10_000, "commandTimeoutSeconds": 30, "etcdMetrics": False},
    {"keepRevisions": 0, "commandTimeoutSeconds": 1, "resources": {}},
    {"replicas": 5, "minReadySeconds": 0, "auth": {}, "snapshots": {"entries": 100}, "service": {"perPod": {}}},
    {"image": "mine:1", "resources": {"limits": {"memory": "1Gi"}}, "tls": {"clientCA": {"configMapName": "ca"}}},
    {**VARIABLES, "pod": POD, "tls": {"opsPort": True, "clientCA": {"secretName": "ca"}}},
    {"electionTimeoutMilliseconds": 2500, "heartbeatIntervalMilliseconds": 250, "requestTimeoutMilliseconds": 9000},
    {"keepHistorySeconds": 600, "holdClusterVersion": True, "maxConnections": 70, "logLevel": "error"},
    {"auth": {}, "tls": {"userCertificates": True}, "pod": {"extraContainers": [{"name": "a", "image": "a:1"}]}},
    {"autoDefragment": False},
    {"commonLabels": {"team": "a"}, "commonAnnotations": {"example.com/owner": "a"}},
]
DEFAULTS = [{}, {"requests": [["cpu", "100m"]], "assigned_ids": True}, {"spread_over_zones": True}]


@pytest.mark.slow
def test_existing_specs_keep_their_pod_templates(tmp_path: Path) -> None:
    cases = list(itertools.product(SPECS, [stage.value for stage in TlsStage], DEFAULTS))
    command = [*releases.python(releases.V0_7_0, tmp_path), "-c", RENDER_WITH_RELEASE]
    output = subprocess.check_output(command, input=json.dumps(cases), text=True)
    for (spec, stage, defaults), line in zip(cases, output.splitlines(), strict=True):
        cluster = Cluster("demo", "default", "uid", 1, "1", Spec.model_validate(spec), Status())
        rendered = build_template(cluster, "image", TlsStage(stage), Defaults.model_validate(defaults))
        assert [rendered.hash, rendered.body] == json.loads(line), (spec, stage, defaults)
