"""Schemathesis asks a member whatever its own OpenAPI description allows, and what it does not."""

import asyncio
import json
import pathlib
import subprocess
import sys

import pytest
from tests.support.process_cluster import cluster

STREAMS = "watch|observe|snapshot"  # which have no end, or are not JSON
WAITS = ("wait_revision", "wait_seconds", "min_revision")  # parameters that make a member wait, for whatever number
NOT_DESCRIBED = "positive_data_acceptance,allow_header_conformance"
"""That a lease has to exist, or two parameters exclude each other, no schema says. Nor can FastAPI name the methods of
two routes at one path."""
CONFIGURATION = """
[checks.negative_data_rejection]
expected-statuses = [400, 401, 403, 404, 405, 406, 409, 413, 415, 422, 428, 429, "5xx"]
"""
"""This is the default list with 413 added, because a string that exceeds `maxLength` can also exceed the body limit."""


@pytest.mark.long
async def test_member_conforms_to_its_openapi_description(tmp_path: pathlib.Path) -> None:
    program = pathlib.Path(sys.executable).parent / "schemathesis"
    async with cluster(tmp_path, "a") as running:
        url = running.members["a"].client_url
        described = (await running.http.get(f"{url}/openapi.json")).json()
        for operation in [one for path in described["paths"].values() for one in path.values() if "parameters" in one]:
            operation["parameters"] = [one for one in operation["parameters"] if one.get("name") not in WAITS]
        file = tmp_path / "openapi.json"
        file.write_text(json.dumps(described))
        (tmp_path / "schemathesis.toml").write_text(CONFIGURATION)
        command = [str(program), "run", str(file), "--url", url, "--exclude-path-regex", STREAMS, "--no-color"]
        command += ["--phases", "coverage,fuzzing", "--max-examples", "10", "--seed", "1", "--continue-on-failure"]
        command += ["--exclude-checks", NOT_DESCRIBED, "--request-timeout", "20", "--suppress-health-check", "too_slow"]
        done = await asyncio.to_thread(subprocess.run, command, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-2000:]
        assert "Tested: 4" in done.stdout, "forty operations and more"
        assert (await running.status("a"))["state"] == "Participating"
        assert running.complaints() == []
