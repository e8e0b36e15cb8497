"""Checks that `oarlock cluster bootstrap` creates a cluster with TLS, authentication and a strong cluster token.

Only URLs are checked for TLS, and not the members' certificates, because a proxy may terminate TLS.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from oarlock.admin_client.client import AdminClient
from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.process.token_reload import read_token
from oarlock.cluster.token import check_new_token
from oarlock.wire.admin_models import StatusResponse

CREDENTIALS_ADVICE = (
    "every client needs a token: run `oarlock cluster credentials DIRECTORY --admin` to create the first"
)
_TLS_REMEDY = (
    "Create certificates with `oarlock cluster certificates`, and start the members with them. To create a cluster"
    " whose data and tokens cross the network unencrypted, add --plaintext"
)


def check_token(token_file: Path) -> None:
    try:
        check_new_token(read_token(token_file))
    except ValueError as error:
        raise CommandError(f"{token_file}: {error}, and restart the members with it", USAGE) from None


def check_peer_urls(urls: Sequence[str]) -> None:
    """Raises CommandError if the cluster token would be sent without TLS. Call it before the first request."""
    for url in urls:
        if not _is_https(url):
            raise CommandError(f"a new cluster needs TLS, but {url} is not an https URL. {_TLS_REMEDY}", USAGE)


def check_advertised_urls(members: Mapping[str, StatusResponse]) -> None:
    """Raises CommandError unless every member advertises https to its peers and to its clients."""
    for url, status in members.items():
        for option, advertised in (("--peer-url", status.peer_url), ("--client-url", status.client_url)):
            if not _is_https(advertised):
                raise CommandError(
                    f"a new cluster needs TLS, but the member at {url} advertises {advertised} as its {option}."
                    f" Nothing was changed. {_TLS_REMEDY}"
                )


def adapt_request(admin: AdminClient, url: str, body: dict[str, Any], *, backup_has_auth: bool) -> dict[str, Any]:
    """Returns the bootstrap request in a form that the member at `url` accepts. Raises CallError.

    A member of release 0.7.0 rejects the field `authentication`, and only keeps the setting of a backup.
    """
    status = admin.status(url)
    if "auth_opted_out" in status.model_fields_set:
        return body
    if body["authentication"] and not backup_has_auth:
        raise CommandError(
            f"{url} runs Oarlock {status.version}, which cannot create a cluster with authentication. Nothing was"
            " changed. Upgrade the member, or add --no-auth and run `oarlock auth enable` afterward"
        )
    return {name: value for name, value in body.items() if name != "authentication"}


def _is_https(url: str) -> bool:
    return url.lower().startswith("https://")
