"""Implements `kubectl raft backups`, which lists the backups in a store. It needs no RaftBackup or RaftCluster."""

from __future__ import annotations

import json
import time
from typing import Annotated, Any

import typer

from oarlock.cli.inputs import argument_text
from oarlock.cli.options import OutputOption
from oarlock.cli.output import Output, print_note, print_result
from oarlock.cli.safe_text import table
from oarlock_kubectl import store_options
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NamespaceOption, connect
from oarlock_kubectl.restore.latest_backup import is_of, origin
from oarlock_operator.backups.listing_format import CatalogEntry

HEADINGS = ("TAKEN", "CLUSTER", "CLUSTER ID", "REVISION", "SIZE", "STATE", "LOCATION")


def backups(
    source: Annotated[
        str, typer.Option("--from", help="Location of the backup store: s3://BUCKET/PREFIX or pvc://CLAIM/PATH.")
    ],
    of: Annotated[
        str, typer.Option(help="List only the backups of this cluster, given as CLUSTER or NAMESPACE/CLUSTER.")
    ] = "",
    timeout: Annotated[float, typer.Option(help="Maximum time to wait for the list, in seconds.", min=1.0)] = 600.0,
    endpoint: store_options.EndpointOption = "",
    region: store_options.RegionOption = "",
    credentials: store_options.CredentialsOption = "",
    hosted: store_options.HostedOption = False,
    account: store_options.AccountOption = "",
    image: store_options.ImageOption = "",
    overrides: store_options.OverridesOption = "",
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """List the backups in an S3 bucket or on a PersistentVolumeClaim, oldest first.

    The command starts a temporary Pod in the namespace to read the backup store. No RaftBackup or RaftCluster is
    needed.

    Examples:

      kubectl raft backups --from s3://backups/raft --endpoint https://minio.example.com --credentials s3

      kubectl raft backups --from pvc://backups --of prod/three
    """
    source = argument_text(source, "--from")
    place = store_options.located(source, store_options.s3_settings(endpoint, region, credentials, hosted), root=True)
    lister = ListingPod(connect(namespace, context, kubeconfig), time.monotonic() + timeout, image, overrides)
    entries = [one for one in lister.list({**place, "serviceAccountName": account}).entries if not of or is_of(one, of)]
    entries.sort(key=lambda one: one.taken.taken_at if one.taken else "")
    if output is Output.JSON:
        print_result(json.dumps([_described(source, one) for one in entries]))
    elif entries:
        print_result(table([HEADINGS, *(_row(source, one) for one in entries)]))
    else:
        print_note(f"{source} has no backups{f' of {of}' if of else ''}")
    if unreadable := [one for one in entries if one.state == "Unreadable"]:
        print_note(
            f"{len(unreadable)} of the listed directories could not be read, for example {unreadable[-1].directory}: "
            f"{unreadable[-1].problem}"
        )


def _described(source: str, entry: CatalogEntry) -> dict[str, Any]:
    known = {"location": store_options.below(source, entry.directory), "state": entry.state, "problem": entry.problem}
    if (taken := entry.taken) is None:
        return known
    return known | taken.model_copy(update={"owner": taken.owned_by}).model_dump(mode="json")


def _row(source: str, entry: CatalogEntry) -> tuple[object, ...]:
    unchecked = entry.state == "Complete" and entry.taken is not None and entry.taken.unchecked
    taken, last = entry.taken, ("Unchecked" if unchecked else entry.state, store_options.below(source, entry.directory))
    if taken is None:
        return ("-", "-", "-", "-", "-", *last)
    return (taken.taken_at, origin(taken), taken.cluster_id, taken.revision, f"{taken.size_bytes / 2**20:.1f}Mi", *last)
