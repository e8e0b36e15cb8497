"""Runs three members in network namespaces, so that a test can cut the links between them."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from tests.chaos.namespaces import Network
from tests.chaos.scenario import ChaosCluster

from oarlock.cluster.versions import RANGES_SINCE

NAMES = ("a", "b", "c")
PATIENCE_SECONDS = 90


@contextlib.asynccontextmanager
async def isolated_cluster(root: Path, *options: str) -> AsyncIterator[tuple[ChaosCluster, Network]]:
    """Yields a cluster that serves etcd's API. Fails afterward if a member has logged an internal error."""
    with Network(*NAMES) as network:
        cluster = ChaosCluster(root, options, network, {})
        try:
            await cluster.begin(*NAMES)
            await cluster.until(
                "cluster version 4 is active",
                lambda statuses: sum(one["cluster_version"] >= RANGES_SINCE for one in statuses.values()) == len(NAMES),
                PATIENCE_SECONDS,
            )
            yield cluster, network
            assert cluster.complaints() == []
        finally:
            await cluster.close()
