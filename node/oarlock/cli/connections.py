"""Turns the options of a command into a client or an admin client. Every function may raise CommandError."""

import os
import re
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

from oarlock.base.credentials_directory import find_directory
from oarlock.base.urls import is_base_url
from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock.cli.process.token_reload import read_token
from oarlock.cli.redaction import HIDDEN, without_credentials
from oarlock.tls import CA_VARIABLE, CERT_VARIABLE, TlsError

if TYPE_CHECKING:  # Each command imports only the client that it needs, which shortens its startup time.
    from oarlock.admin_client.client import AdminClient
    from oarlock.cli.command_client import CommandClient
    from oarlock.cli.endpoint_survey import Connection
    from oarlock.client.cluster_identity import Clusters

_HOST_AND_PORT = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[\w.-]+):[0-9]+")


def connect(endpoints: Sequence[str], token: str | None, *, one_cluster: bool = True) -> CommandClient:
    """Returns a client for the endpoints, which prefers those with a cluster. Its errors never contain the token.

    Without endpoints, the client uses those of the credentials directory, or else the default URL. A command that
    itself reports endpoints of different clusters passes `one_cluster=False`.
    """
    client = create_client(endpoints, token)
    if one_cluster and client.has_several_endpoints:
        urls, clusters = _survey_one_cluster(client.connection, client.urls, "/v1/status")
        client.prefer(urls, clusters)
    return client


def create_client(endpoints: Sequence[str], token: str | None) -> CommandClient:
    """Works like `connect`, but sends no request."""
    from oarlock.cli.command_client import CommandClient
    from oarlock.client.credential_files import CredentialsError
    from oarlock.client.credentials import MisspelledVariable

    if not os.environ.get("OARLOCK_ENDPOINTS", "").strip():
        os.environ.pop("OARLOCK_ENDPOINTS", None)  # For a command, unlike for `Client`, a blank variable is unset.
    try:
        return CommandClient(*(split_endpoints(endpoints) if endpoints else ()), token=token)
    except (TlsError, CredentialsError) as error:
        raise CommandError(str(error), reason="file_error") from None
    except MisspelledVariable as error:
        raise CommandError(str(error), USAGE) from None
    except ValueError as error:
        raise CommandError(f"{error} (from --token or OARLOCK_CLIENT_TOKEN)", USAGE) from None


def connect_admin(
    peers: Sequence[str], token_file: Path, timeout_seconds: float, *, one_cluster: bool = True
) -> AdminClient:
    """Returns an admin client. A command that examines each member's cluster itself passes `one_cluster=False`."""
    from oarlock.admin_client.client import AdminClient, http_client

    urls, http = split_endpoints(peers), http_client(read_token(token_file))
    if one_cluster:
        urls, _ = _survey_one_cluster(lambda: nullcontext(http), urls, "/admin/status")
    return AdminClient(urls, http, timeout_seconds, token_file, on_waiting=print_note)


def _survey_one_cluster(connection: Connection, urls: Sequence[str], status_path: str) -> tuple[list[str], Clusters]:
    """Returns the URLs with the Idle members last, and their clusters. Fails if there are several clusters."""
    from oarlock.cli.endpoint_survey import idle_last, survey
    from oarlock.client.cluster_identity import KEEP_ONE_CLUSTER, SEVERAL_CLUSTERS, describe_split

    clusters = survey(connection, urls, status_path)
    if split := describe_split({without_credentials(url): cluster for url, cluster in clusters.items()}):
        raise CommandError(f"{SEVERAL_CLUSTERS}: {split}. {KEEP_ONE_CLUSTER}", reason="several_clusters")
    return idle_last(urls, clusters), clusters


def with_scheme(address: str, *, tls: bool | None = None) -> str:
    """Turns HOST:PORT into a URL, and returns any other text unchanged.

    By default, the URL has `https` if a CA or a client certificate is given, also through a named credentials
    directory. A user who expects TLS then never sends a token in plain text.
    """
    if tls is None:
        directory = find_directory()
        has_ca = directory is not None and directory.is_named and os.path.exists(directory.ca_file)
        tls = has_ca or bool(os.environ.get(CA_VARIABLE) or os.environ.get(CERT_VARIABLE))
    return f"{'https' if tls else 'http'}://{address}" if _HOST_AND_PORT.fullmatch(address) else address


def split_endpoints(values: Sequence[str], *, tls: bool | None = None) -> list[str]:
    """Splits comma-separated values into URLs, and removes trailing slashes. Raises CommandError."""
    urls = [
        with_scheme(url.strip().rstrip("/"), tls=tls) for value in values for url in value.split(",") if url.strip()
    ]
    for position, url in enumerate(urls):
        if not is_base_url(url):
            # A comma in a password splits the URL in two. The first part has no @, but still has credentials to hide.
            cut = any("@" in later and "://" not in later for later in urls[position + 1 :])
            safe_url = _without_secrets(f"{url}@" if cut else url)
            raise CommandError(
                f"{safe_url!r} is not a valid member URL: use the form http://HOST:PORT or HOST:PORT", USAGE
            )
    if not urls:
        raise CommandError("no endpoint was given: specify the URL of at least one member", USAGE)
    return urls


def _without_secrets(url: str) -> str:
    """Hides anything that looks like credentials or a query string in a malformed URL."""
    url = re.sub(r"^(\w+://)?.*@", rf"\1{HIDDEN}@", url, flags=re.DOTALL)
    return re.sub(r"\?.+", f"?{HIDDEN}", url, flags=re.DOTALL)


def single_endpoint(value: str) -> str:
    """Returns the one URL in `value`. Raises CommandError if there are several."""
    urls = split_endpoints([value])
    if len(urls) > 1:
        raise CommandError(f"{value!r} contains more than one URL: give the URL of a single member", USAGE)
    return urls[0]
