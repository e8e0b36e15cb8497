"""Implements the kubectl plugin `kubectl raft`, which inspects and manages RaftClusters.

`main` runs the commands. `observe_cluster` reads an `ObservedCluster`, which pure functions then format or diagnose.
The plugin queries members by running the `oarlock` command in their Pods with `kubectl exec`. This works even if the
operator is down or the cluster has no leader.

Invariants:
* The plugin runs `kubectl` for every Kubernetes request (`Kubectl`). It therefore needs no credentials of its own,
  works with any kubeconfig, and has exactly the permissions of its user.
* An object that the user may not read is reported in `ObservedCluster.denied`, and must not be treated as absent.
* The operator performs backups, restores and quorum recoveries. The plugin requests them and waits for the result.
"""

from oarlock.cli.interrupts import exit_at_once_on_interrupt


def main() -> None:
    """Runs the plugin. This is the entry point of `kubectl-raft`, the program that kubectl runs for `kubectl raft`."""
    exit_at_once_on_interrupt()
    from oarlock_kubectl.app import app

    app(prog_name="kubectl raft")
