"""Builds Prometheus 3 for the long tests. CI uses Debian's Prometheus 2, which needs no compilation."""

from pathlib import Path

from tools.programs import go_build

HERE = Path(__file__).parent
COMMAND = ("build", "-tags=remove_all_sd,enable_kubernetes_sd,grpcnotrace", "-ldflags=-s -w")  # It omits the clouds.


def programs() -> Path:
    """Returns the directory with `prometheus` and `promtool`. Raises CalledProcessError."""
    packages = {name: f"github.com/prometheus/prometheus/cmd/{name}" for name in ("prometheus", "promtool")}
    return go_build.build(go_build.cache_directory("prometheus", HERE, *COMMAND), HERE, packages, COMMAND)
