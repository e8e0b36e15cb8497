"""The kubectl plugin `kubectl raft`, which inspects and manages RaftClusters.

The plugin runs `kubectl` for every request. It therefore needs no credentials of its own, works with any kubeconfig,
and has exactly the permissions of its user. It queries members by running the `oarlock` command in their Pods with
`kubectl exec`. This works even if the operator is down or the cluster has no leader.
"""

from __future__ import annotations


def main() -> None:
    """Runs the plugin. This is the entry point of `kubectl-raft`, the program that kubectl runs for `kubectl raft`."""
    from oarlock_kubectl.app import app

    app(prog_name="kubectl raft")
