"""Implements `oarlock usage`, which shows the size of a cluster, a backup or an etcd snapshot by prefix."""

from typing import Annotated

import msgspec
import typer

from oarlock.cli.connections import connect
from oarlock.cli.inputs import argument_bytes
from oarlock.cli.kv.keys import StaleOption, key_text
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, ImpliedPrefixOption, OutputOption
from oarlock.cli.output import Output, print_result
from oarlock.cli.safe_text import json_text
from oarlock.cli.usage.from_cluster import cluster_usage
from oarlock.cli.usage.layout import usage_text
from oarlock.wire.usage_models import DEFAULT_DEPTH, DEFAULT_LIMIT, MAX_DEPTH, MAX_LIMIT


def usage(
    prefix: Annotated[str, typer.Argument(help="Count only the keys with this prefix.", show_default=False)] = "",
    is_prefix: ImpliedPrefixOption = False,
    depth: Annotated[
        int, typer.Option(help="Number of levels to show below the prefix.", min=1, max=MAX_DEPTH)
    ] = DEFAULT_DEPTH,
    limit: Annotated[
        int, typer.Option(help="Maximum number of rows for each level. The rest are added up.", min=1, max=MAX_LIMIT)
    ] = DEFAULT_LIMIT,
    file: Annotated[
        str | None,
        typer.Option("--from", help="Read this backup or etcd snapshot instead of a cluster. Use '-' for stdin."),
    ] = None,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    stale: StaleOption = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show which prefixes and keys fill the store, largest first.

    LIVE is the size of the existing keys and their values. HISTORY is the size of the older versions and deletions,
    which a compaction frees. The command scans the prefix, which takes minutes in a large store.

    Examples:

      oarlock usage

      oarlock usage /registry/pods/ --depth 1

      oarlock usage --from etcd.db
    """
    if file is not None:
        from oarlock.cli.usage.from_file import file_usage  # Importing the store's modules is slow.

        result = file_usage(file, argument_bytes(prefix), depth, limit)
    else:
        parameters = {"prefix": key_text(prefix, "the prefix"), "depth": str(depth), "limit": str(limit)}
        if stale:
            parameters["consistency"] = "stale"
        result = cluster_usage(connect(endpoint, client_token), parameters)
    print_result(json_text(msgspec.json.encode(result)) if output is Output.JSON else usage_text(result))
