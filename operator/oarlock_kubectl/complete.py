"""Provides shell completion for `kubectl raft`.

kubectl runs `kubectl_complete-raft` with the words typed so far, and reads one completion from each line of output.
"""

import sys
from collections.abc import Sequence
from itertools import pairwise

from oarlock.cli.output import CommandError
from oarlock_kubectl.global_flags import split_global_flags
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, Kubectl

NO_FILES = ":4"  # The last line of output is a directive to the shell. This value turns off file name completion.


def main() -> None:
    try:
        proposals = propose_completions(sys.argv[1:])
    except CommandError:
        proposals = []
    print(*proposals, NO_FILES, sep="\n")


def propose_completions(words: Sequence[str]) -> list[str]:
    """Returns the commands, RaftClusters, Pods or RaftBackups that complete the last word. Raises CommandError."""
    prefix = words[-1] if words else ""
    if len(words) < 2:
        from oarlock_kubectl.app import app

        return [name for command in app.registered_commands if (name := command.name or "").startswith(prefix)]
    kind = "pods" if words[0] == "transfer" else BACKUPS if words[-2] == "--from" else CLUSTERS
    label = ("-l", "oarlock.dev/cluster") if words[0] == "transfer" else ()
    objects = Kubectl((*_find_connection_options(words), *split_global_flags(words[:-1])[0])).get(kind, *label).items
    return sorted(name for item in objects if (name := item["metadata"]["name"]).startswith(prefix))


def _find_connection_options(words: Sequence[str]) -> tuple[str, ...]:
    """Returns the --namespace, --context and --kubeconfig options among the words."""
    options = {
        "-n": "--namespace",
        "--namespace": "--namespace",
        "--context": "--context",
        "--kubeconfig": "--kubeconfig",
    }
    given = [f"{options[word]}={value}" for word, value in pairwise(words) if word in options and value]
    return (*given, *(word for word in words if word.startswith(("--namespace=", "--context=", "--kubeconfig="))))


if __name__ == "__main__":
    main()
