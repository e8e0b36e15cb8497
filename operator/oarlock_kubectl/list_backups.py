"""Implements `kubectl raft backups`, which lists the backups in a store. It needs no RaftBackup or RaftCluster."""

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
from oarlock_kubectl.restore.latest_backup import belongs_to, format_origin
from oarlock_operator.backups.listing_format import CatalogEntry

HEADINGS = ("TAKEN", "CLUSTER", "CLUSTER ID", "REVISION", "SIZE", "STATE", "LOCATION")


def backups(
    source: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="URL",
            help="Backup store: s3://BUCKET/PREFIX, azure://ACCOUNT/CONTAINER/PREFIX or pvc://CLAIM/PATH.",
        ),
    ],
    of: Annotated[
        str, typer.Option(help="List only the backups of this cluster, given as CLUSTER or NAMESPACE/CLUSTER.")
    ] = "",
    timeout: Annotated[float, typer.Option(help="Maximum time to wait for the list.", min=1.0)] = 600.0,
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
    """List the backups in S3, in Azure Blob Storage or on a PersistentVolumeClaim, oldest first.

    The command starts a temporary Pod in the namespace to read the backup store. No RaftBackup or RaftCluster is
    needed.

    Examples:

      kubectl raft backups --from s3://backups/raft --endpoint https://minio.example.com --credentials s3

      kubectl raft backups --from pvc://backups --of prod/three
    """
    source = argument_text(source, "--from")
    destination = store_options.parse_location(
        source, store_options.access_settings(endpoint, region, credentials, hosted), root=True
    )
    lister = ListingPod(connect(namespace, context, kubeconfig), time.monotonic() + timeout, image, overrides)
    entries = [
        entry
        for entry in lister.list({**destination, "serviceAccountName": account}).entries
        if not of or belongs_to(entry, of)
    ]
    entries.sort(key=lambda entry: entry.taken.taken_at if entry.taken else "")
    if output is Output.JSON:
        print_result(json.dumps([_describe_entry(source, entry) for entry in entries]))
    elif entries:
        print_result(table([HEADINGS, *(_format_row(source, entry) for entry in entries)]))
    else:
        print_note(f"{source} has no backups{f' of {of}' if of else ''}")
    if unreadable := [entry for entry in entries if entry.state == "Unreadable"]:
        print_note(
            f"{len(unreadable)} of the listed directories could not be read, for example {unreadable[-1].directory}: "
            f"{unreadable[-1].problem}"
        )


def _describe_entry(source: str, entry: CatalogEntry) -> dict[str, Any]:
    summary = {
        "location": store_options.join_location(source, entry.directory),
        "state": entry.state,
        "problem": entry.problem,
    }
    if (backup_manifest := entry.taken) is None:
        return summary
    return summary | backup_manifest.model_copy(update={"owner": backup_manifest.owned_by}).model_dump(mode="json")


def _format_row(source: str, entry: CatalogEntry) -> tuple[object, ...]:
    unchecked = entry.state == "Complete" and entry.taken is not None and entry.taken.unchecked
    backup_manifest = entry.taken
    last = ("Unchecked" if unchecked else entry.state, store_options.join_location(source, entry.directory))
    if backup_manifest is None:
        return ("-", "-", "-", "-", "-", *last)
    return (
        backup_manifest.taken_at,
        format_origin(backup_manifest),
        backup_manifest.cluster_id,
        backup_manifest.revision,
        f"{backup_manifest.size_bytes / 2**20:.1f}Mi",
        *last,
    )
