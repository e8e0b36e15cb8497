"""A shell as a person has it who looks after the tests' Kubernetes: `kubectl`, `kubectl raft`, and a kubeconfig."""

import os
import pathlib
import shlex
import subprocess
import sys

from tests.e2e.cluster import ROOT, Kubernetes


class Shell:
    """`directory` holds the programs that it finds first."""

    def __init__(self, kube: Kubernetes, directory: pathlib.Path) -> None:
        programs = {"kubectl": [str(kube.binaries / "kt"), "kubectl"]}
        for name, module in {
            "kubectl-raft": "oarlock_kubectl",
            "kubectl_complete-raft": "oarlock_kubectl.complete",
        }.items():
            programs[name] = [sys.executable, "-m", module]
        for name, command in programs.items():
            (directory / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            (directory / name).chmod(0o755)
        self.environment = {
            **os.environ,
            "PATH": f"{directory}:{os.environ['PATH']}",
            "PYTHONPATH": f"{ROOT / 'node'}:{ROOT / 'operator'}",
            "KUBECONFIG": str(kube.kubeconfig),
        }

    def run(self, command: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """As it stands in the manual."""
        variables = {**self.environment, **environment}
        done = subprocess.run(
            ["bash", "-c", command], env=variables, cwd=ROOT, capture_output=True, text=True, timeout=300
        )
        print(f"$ {command}\n{done.stdout}{done.stderr}", flush=True)
        return done

    def check(self, command: str, **environment: str) -> str:
        """Its output; raises AssertionError with what it said."""
        done = self.run(command, **environment)
        assert done.returncode == 0, f"{command} ended with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout
