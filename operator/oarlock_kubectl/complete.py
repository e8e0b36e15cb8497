"""Provides shell completion for `kubectl raft`.

kubectl runs `kubectl_complete-raft` with the words typed so far, and reads one completion from each line of output.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import pairwise

from oarlock.cli.output import CommandError
from oarlock_kubectl.global_flags import split
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, Kubectl

NO_FILES = ":4"  # The last line of output is a directive to the shell. This value turns off file name completion.


def main() -> None:
    try:
        proposals = propose(sys.argv[1:])
    except CommandError:
        proposals = []
    print(*proposals, NO_FILES, sep="\n")


def propose(words: Sequence[str]) -> list[str]:
    """Returns the commands, RaftClusters, Pods or RaftBackups that complete the last word. Raises CommandError."""
    begun = words[-1] if words else ""
    if len(words) < 2:
        from oarlock_kubectl.app import app

        return [name for command in app.registered_commands if (name := command.name or "").startswith(begun)]
    kind = "pods" if words[0] == "transfer" else BACKUPS if words[-2] == "--from" else CLUSTERS
    label = ("-l", "oarlock.dev/cluster") if words[0] == "transfer" else ()
    found = Kubectl((*_place(words), *split(words[:-1])[0])).get(kind, *label).items
    return sorted(name for one in found if (name := one["metadata"]["name"]).startswith(begun))


def _place(words: Sequence[str]) -> tuple[str, ...]:
    """Returns the --namespace, --context and --kubeconfig options among the words."""
    options = {
        "-n": "--namespace",
        "--namespace": "--namespace",
        "--context": "--context",
        "--kubeconfig": "--kubeconfig",
    }
    given = [f"{options[one]}={value}" for one, value in pairwise(words) if one in options and value]
    return (*given, *(one for one in words if one.startswith(("--namespace=", "--context=", "--kubeconfig="))))


if __name__ == "__main__":
    main()
