"""Runs the workloads of tests/etcd/restarts through a RaftCluster's Service, or with its Pod names."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from tests.e2e.cluster import Kubernetes
from tests.e2e.raftcluster import RaftCluster
from tests.etcd.restarts import workloads
from tools.kube import network

from oarlock_operator import names

PAUSE_SECONDS = 0.2  # The workloads share the host with Kubernetes and with the load generator.


def with_cluster_dns(kube: Kubernetes) -> tuple[str, ...]:
    """Returns a command prefix with which a program resolves names like a Pod, with the cluster's DNS server.

    It gets its own resolv.conf in a private mount namespace, and an empty environment so that it uses no proxy.
    """
    resolver = kube.state / "clients.resolv.conf"
    server = network.parse(kube.ip_families)[0].node(0)
    resolver.write_text(f"nameserver {server}\nsearch cluster.local\noptions ndots:3\n")
    script = 'mount --bind "$0" /etc/resolv.conf && exec env -i "$@"'
    return ("unshare", "--mount", "--propagation=private", "sh", "-c", script, str(resolver))


@contextlib.asynccontextmanager
async def undisturbed_clients(
    cluster: RaftCluster,
    prefix: str,
    *,
    hosts: Sequence[str] = (),
    sync_seconds: int = 0,
    clients: Sequence[str] = workloads.CLIENTS,
    user: str = "",
) -> AsyncIterator[workloads.Workloads]:
    """Fails if a client sees a failed call, an ended watch or a lost lock during the block.

    The clients connect to `hosts` in the cluster's namespace, or by default to the Service. They have the token of the
    RaftUser `user`, or by default the administrator's token, if the cluster has one.
    """
    access, wrapper = await asyncio.to_thread(cluster.access), with_cluster_dns(cluster.kube)
    login = cluster.secret(user) if user else {"username": names.ADMIN_TOKEN, "token": access.token}
    endpoints = [access.url(f"{host}.{cluster.namespace}.svc.cluster.local") for host in hosts or [cluster.name]]
    with tempfile.TemporaryDirectory() as directory:
        settings = workloads.Settings(
            endpoints,
            f"clients/{prefix}",
            username=login["username"],
            token=login["token"],
            ca_file=access.write_ca(Path(directory)),
            pause_seconds=PAUSE_SECONDS,
            sync_seconds=sync_seconds,
        )
        async with workloads.undisturbed(settings, clients, wrapper) as running:
            yield running
