"""Configures the systems that the large-store benchmark compares."""

import functools
import pathlib
import sys

from benchmarks import programs
from benchmarks.harness.clusters import ClusterFactory, Etcd, Oarlock, compile_sources
from benchmarks.harness.commits import python_at
from tests.support import releases

CHECKOUT, ETCD, RELEASE = "oarlock", "etcd", "0.3.0"
TITLES = {CHECKOUT: "Oarlock", ETCD: "etcd 3.7", RELEASE: "Oarlock 0.3.0"}
LOOP_TIMER = pathlib.Path(__file__).parents[1] / "harness/loop_timer.py"


class LargeEtcd(Etcd):
    """etcd limits its log by the number of entries, so its defaults are divided by the 32 puts of a transaction."""

    options = (f"--quota-backend-bytes={128 << 30}", "--snapshot-count=312", "--snapshot-catchup-entries=156")


def large(name: str, iterations: pathlib.Path) -> ClusterFactory:
    """Returns the factory for a large store. Oarlock records its event loop iterations in the file `iterations`."""
    if name == ETCD:
        return functools.partial(LargeEtcd, programs.Program(TITLES[ETCD], programs.build()))
    command = [*_python(name, "OARLOCK_RETAIN_SNAPSHOTS=never"), str(LOOP_TIMER), str(iterations)]
    return _oarlock(command, "--keep-revisions=all")


def small(name: str) -> ClusterFactory:
    """Returns the factory for this checkout or the release, with the default settings."""
    return _oarlock(_python(name))


def _oarlock(command: list[str], *options: str) -> ClusterFactory:
    def make(root: pathlib.Path, members: int) -> Oarlock:
        system = Oarlock(root, members)
        system.cluster.python = command
        system.cluster.options += options
        return system

    return make


def _python(name: str, *variables: str) -> list[str]:
    if name == CHECKOUT:
        compile_sources()
        return ["env", *variables, sys.executable]
    return list(python_at(releases.V0_3_0))
