"""Chooses the tests that change from one commit to the next. Standard library only.

    make rotation [ROTATION=N]                          prints the choice
    make test TIERS="simulation e2e-long" [ROTATION=N]  runs it

The rotation number is the number of commits, unless ROTATION (the variable OARLOCK_ROTATION) sets it. It also chooses
the long chaos scenario, and a share of the mutants, of the `sampled` tests and of the suites of etcd and Kubernetes.
"""

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess
import zlib
from collections.abc import Sequence
from typing import TypeVar

ROOT = pathlib.Path(__file__).resolve().parents[2]
T = TypeVar("T")

ROTATING_SEEDS = 40
ROTATING_ETCD_SEEDS = 4
FIRST_ROTATING_SEED = 1000  # lower seeds are left to the fixed set
ETCD_SHARES = 12  # This many consecutive commits run all tests of the suites in tests/etcd/suites.
SAMPLE_SHARES = 4  # This many consecutive commits run all cases of the tests that are marked `sampled`.

# Real clusters cache a failed DNS lookup for 30 s. The e2e tier uses 1 s to save time.
SLOW_DNS = {"OARLOCK_DNS_SECONDS": "30"}
# The arguments of pytest for each long Kubernetes scenario. Each scenario needs a Kubernetes of its own.
SCENARIOS = {
    "operations": ("tests/e2e/scenarios/operations_manual.py",),
    "founding": ("tests/e2e/scenarios/bootstrap.py",),
    "scaling": ("tests/e2e/scenarios/scaling.py", "-k", "plain or leftover"),
    "scaling, operator killed": ("tests/e2e/scenarios/scaling.py", "-k", "killed"),
    "rolling": ("tests/e2e/scenarios/rolling_update.py", "-k", "plain"),
    "rolling, operator killed": ("tests/e2e/scenarios/rolling_update.py", "-k", "killed"),
    "Pod names": ("tests/e2e/scenarios/pod_names.py",),
    "volumes": ("tests/e2e/scenarios/volumes.py", "-k", "not killed"),
    "volumes, operator killed": ("tests/e2e/scenarios/volumes.py", "-k", "killed"),
    "disks on purpose": ("tests/e2e/scenarios/storage.py",),
    "nodes": ("tests/e2e/scenarios/nodes.py", "-k", "not killed"),
    "nodes, operator killed": ("tests/e2e/scenarios/nodes.py", "-k", "killed"),
    "recovery": ("tests/e2e/scenarios/recovery.py",),
    "copies": ("tests/e2e/scenarios/copies.py", "-k", "today or deleted"),
    "copies of a release": ("tests/e2e/scenarios/copies.py", "-k", "old"),
    "rebirth": ("tests/e2e/scenarios/recreate.py",),
    "operators": ("tests/e2e/scenarios/operator_lifecycle.py",),
    "helm": ("tests/e2e/scenarios/helm.py",),
    "production": ("tests/e2e/scenarios/production.py", "-k", "TestExample"),
    "charts from 0.3.0": ("tests/e2e/scenarios/production.py", "-k", "TestRelease"),
    "dashboard": ("tests/e2e/scenarios/dashboard.py",),
    "clouds": ("tests/e2e/scenarios/cloud_faults.py",),
    "machines": ("tests/e2e/scenarios/machines.py",),
    "encryption": ("tests/e2e/scenarios/tls.py",),
    "IPv6": ("tests/e2e/scenarios/ipv6.py", "-k", "single"),
    "access": ("tests/e2e/scenarios/auth.py", "tests/e2e/scenarios/console.py"),
    "pods": ("tests/e2e/scenarios/pod_settings.py",),
    "restricted namespace": ("tests/e2e/scenarios/restricted_namespace.py",),
    "backups": ("tests/e2e/scenarios/backups.py",),
    "backup records": ("tests/e2e/scenarios/backup_records.py",),
    "bucket": ("tests/e2e/scenarios/restore_from_store.py",),
    "archive": ("tests/e2e/scenarios/archive.py",),
    "downgrades": ("tests/e2e/scenarios/downgrades.py",),
    "upgrades": ("tests/e2e/scenarios/upgrades.py", "-k", "not from-0.2.0"),
    "upgrades from 0.2.0": ("tests/e2e/scenarios/upgrades.py", "-k", "from-0.2.0"),
}


def number() -> int:
    """The rotation number. It is 0 if git cannot count the commits."""
    if given := os.environ.get("OARLOCK_ROTATION"):
        if not given.isdecimal():
            raise SystemExit(f"ROTATION must be a whole number such as 900, not {given!r}")
        return int(given)
    if not shutil.which("git"):
        return 0
    counted = subprocess.run(["git", "rev-list", "--count", "HEAD"], cwd=ROOT, capture_output=True, text=True)
    return int(counted.stdout.strip() or 0)


def seeds(rotation: int) -> range:
    """The simulation seeds of a rotation. No two rotations share a seed."""
    first = FIRST_ROTATING_SEED + rotation * ROTATING_SEEDS
    return range(first, first + ROTATING_SEEDS)


def etcd_seeds(rotation: int) -> range:
    """The seeds of a rotation for the comparison with a real etcd. No two rotations share a seed."""
    first = FIRST_ROTATING_SEED + rotation * ROTATING_ETCD_SEEDS
    return range(first, first + ROTATING_ETCD_SEEDS)


def scenario(rotation: int) -> str:
    """The name of the long Kubernetes scenario of a rotation."""
    return list(SCENARIOS)[rotation % len(SCENARIOS)]


def etcd_share(tests: Sequence[T], rotation: int) -> Sequence[T]:
    """Returns the share of the test suites of etcd and Kubernetes that a rotation runs."""
    return tests[rotation % ETCD_SHARES :: ETCD_SHARES]


def sample(test: str, cases: Sequence[T], rotation: int) -> Sequence[T]:
    """Returns the cases of a `sampled` test that a rotation runs. The test's name spreads the tests over rotations."""
    return cases[(zlib.crc32(test.encode()) + rotation) % SAMPLE_SHARES :: SAMPLE_SHARES]


def describe(rotation: int) -> str:
    chosen, name = seeds(rotation), scenario(rotation)
    return (
        f"rotation {rotation}: simulation seeds {chosen[0]} to {chosen[-1]}, "
        f"etcd comparison seeds {etcd_seeds(rotation)[0]} to {etcd_seeds(rotation)[-1]}, "
        f'Kubernetes scenario "{name}" ({SCENARIOS[name][0]})'
    )


if __name__ == "__main__":
    print(describe(number()))
