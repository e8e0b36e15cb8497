"""Existing specs keep the Pod templates that releases since 0.3.0 rendered. A change restarts every member."""

from __future__ import annotations

import itertools
import json
import subprocess
from pathlib import Path

import pytest
from tests.support import releases

from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import Status
from oarlock_operator.resources.recorded_defaults import Defaults
from oarlock_operator.resources.statefulset import build_template, without_crash_output
from oarlock_operator.state.observed import Cluster
from oarlock_operator.state.tls_stage import TlsStage

RENDER_WITH_RELEASE = """
import json, sys
from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import Status
from oarlock_operator.resources.recorded_defaults import Defaults
from oarlock_operator.resources import statefulset
from oarlock_operator.state.observed import Cluster
from oarlock_operator.state.tls_stage import TlsStage

template = getattr(statefulset, "build_template", None) or statefulset.template
for spec, stage, defaults in json.load(sys.stdin):
    cluster = Cluster("demo", "default", "uid", 1, "1", Spec.model_validate(spec), Status())
    rendered = template(cluster, "image", TlsStage(stage), Defaults.model_validate(defaults))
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
]
SPECS_SINCE = {
    releases.V0_3_0: SPECS,
    releases.V0_4_0: [
        {"electionTimeoutMilliseconds": 2500, "heartbeatIntervalMilliseconds": 250, "requestTimeoutMilliseconds": 9000},
        {"keepHistorySeconds": 600, "holdClusterVersion": True, "maxConnections": 70, "logLevel": "error"},
        {"auth": {}, "tls": {"userCertificates": True}, "pod": {"extraContainers": [{"name": "a", "image": "a:1"}]}},
    ],
    releases.V0_5_0: [{"autoDefragment": False}],
    releases.V0_6_0: [{"commonLabels": {"team": "a"}, "commonAnnotations": {"example.com/owner": "a"}}],
}
DEFAULTS = [{}, {"requests": [["cpu", "100m"]], "assigned_ids": True}]


@pytest.mark.slow
@pytest.mark.parametrize("release", releases.since(releases.V0_3_0))
def test_existing_specs_keep_their_pod_templates(tmp_path: Path, release: str) -> None:
    specs = [spec for first, added in SPECS_SINCE.items() if release in releases.since(first) for spec in added]
    defaults_of_release = [*DEFAULTS, *[{"spread_over_zones": True}] * (release in releases.since(releases.V0_6_0))]
    cases = list(itertools.product(specs, [stage.value for stage in TlsStage], defaults_of_release))
    command = [*releases.python(release, tmp_path), "-c", RENDER_WITH_RELEASE]
    output = subprocess.check_output(command, input=json.dumps(cases), text=True)
    for (spec, stage, defaults), line in zip(cases, output.splitlines(), strict=True):
        cluster = Cluster("demo", "default", "uid", 1, "1", Spec.model_validate(spec), Status())
        rendered = build_template(cluster, "image", TlsStage(stage), Defaults.model_validate(defaults))
        if release not in releases.since(releases.V0_5_0):
            rendered = without_crash_output(rendered)
        assert [rendered.hash, rendered.body] == json.loads(line), (spec, stage, defaults)
