"""Runs h2spec, the conformance test of HTTP/2 and HPACK, against the client port of a real member."""

import subprocess
import tomllib
from pathlib import Path
from xml.etree import ElementTree

from tests.etcd.transport import programs
from tests.integration.support.shared_cluster import shared_cluster

CASE_COUNT = 146
TIMEOUT_SECONDS = 3  # Most of the expected failures wait this long for a frame that never arrives.
GROUPS = tomllib.loads((programs.MODULE / "h2spec_failures.toml").read_text())["group"]


def test_only_the_listed_cases_fail(tmp_path: Path) -> None:
    report = tmp_path / "report.xml"
    command = [programs.h2spec(), "--strict", f"--timeout={TIMEOUT_SECONDS}", f"--junit-report={report}"]
    with shared_cluster(tmp_path, "a") as shared:
        member = shared.cluster.members["a"]
        command += ["--host=127.0.0.1", f"--port={member.ports[0]}"]
        shared.http.get(f"{member.client_url}/v1/status").raise_for_status()  # This loads the application for `/`.
        output = subprocess.run(command, capture_output=True, text=True, timeout=200).stdout
        assert shared.cluster.complaints() == []
        metrics = shared.http.get(f"{member.ops_url}/metrics").text
    assert 'oarlock_http_connections_rejected_total{port="client",reason="malformed"} 0.0' not in metrics
    assert 'oarlock_http_requests_total{code="404",route="other"}' in metrics

    # A case has a child element if it failed or was skipped.
    cases = ElementTree.parse(report).iter("testcase")
    passed = {f"{case.get('package')}: {case.get('classname')}": len(case) == 0 for case in cases}
    listed = {case for group in GROUPS for case in group["cases"]}
    undecided = {case for group in GROUPS if group.get("depends_on_timing") for case in group["cases"]}
    assert len(passed) == CASE_COUNT
    assert listed <= set(passed)
    assert {case for case in passed if not passed[case]} - undecided == listed - undecided, output[-6000:]
