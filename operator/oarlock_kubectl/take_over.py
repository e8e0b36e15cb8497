"""Implements `kubectl raft take-over-archive`, which runs `oarlock archive take-over` in the archiver's Pod."""

from typing import Annotated

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import CommandError, Output, print_change, print_note
from oarlock_kubectl.observe import find_cluster
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect
from oarlock_operator import names

SECONDS = 300.0  # The command lists the whole archive.


def take_over_archive(
    name: NameArgument = None,
    force: Annotated[bool, typer.Option("--force", help="Take over even if the archive is being written.")] = False,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Make a cluster the owner of the archive in its spec.archive.

    Use this command only if the former owner is permanently gone. The cluster's retention then also applies to the
    existing timelines.

    Example:

      kubectl raft take-over-archive three
    """
    kubectl = connect(namespace, context, kubeconfig)
    cluster = find_cluster(kubectl, name)["metadata"]["name"]
    archiver = f"deployment/{names.archiver(cluster)}"
    found = kubectl.get(archiver)
    owners = [one["metadata"].get("annotations", {}).get(names.ARCHIVE_OWNER_ANNOTATION) for one in found.items]
    if not any(owners):
        denials = "; ".join(found.denied.values())
        raise CommandError(denials or f"{cluster} has no archiver: set spec.archive, and wait for the operator")
    arguments = ("archive", "take-over", f"--owner={owners[0]}", *(["--force"] if force else []))
    response = kubectl.member(archiver, *arguments, container="archiver", changes=True, seconds=SECONDS)
    print_note(f"{cluster} owns the archive. Its archiver continues within a few seconds")
    print_change("", response, output)
