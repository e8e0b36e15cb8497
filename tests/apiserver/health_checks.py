"""Runs the real kstatus library and the Argo CD health checks. Run this module to build the program in advance."""

import json
import subprocess
from pathlib import Path

import yaml
from tools.programs import go_build

from oarlock_operator.api.base import Manifest

HERE = Path(__file__).resolve().parent
ARGO_HEALTH = {"InProgress": "Progressing", "Failed": "Degraded", "Current": "Healthy"}


def program() -> Path:
    return go_build.program("health", HERE / "health")


def assess_health(*objects: Manifest) -> list[str]:
    """Returns the kstatus result of each object, and asserts that the Argo CD health check agrees."""
    scripts = yaml.safe_load((HERE.parents[1] / "examples/argocd-health.yaml").read_text())["data"]
    requests = [
        {"object": item, "script": scripts[f"resource.customizations.health.oarlock.dev_{item['kind']}"]}
        for item in objects
    ]
    verdicts = json.loads(subprocess.check_output([program()], input=json.dumps(requests).encode()))
    assert [argo for _, argo in verdicts] == [ARGO_HEALTH[result] for result, _ in verdicts]
    return [result for result, _ in verdicts]


if __name__ == "__main__":
    print(program())
