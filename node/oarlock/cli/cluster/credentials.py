"""Implements `oarlock cluster credentials`, which issues a client token and writes a credentials directory.

It uses the peer port, so it needs no client token, and also works while authentication is disabled.
"""

import hashlib
import os
from pathlib import Path
from typing import Annotated

import typer

from oarlock.admin_client.client import AdminClient
from oarlock.base.credentials_directory import find_directory
from oarlock.cli.cluster import auth
from oarlock.cli.cluster.private_files import replace_files, reporting_file_errors
from oarlock.cli.connections import connect_admin
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, PeerOption, TimeoutOption, TokenFileOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.process.token_reload import read_token
from oarlock.errors import CallError
from oarlock.tls import CA_VARIABLE, pem, split_certificates
from oarlock.wire.auth_models import TokenResponse, TokensResponse


def credentials(
    directory: Annotated[Path, typer.Argument(help="Credentials directory to write.", show_default=False)],
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    name: Annotated[str | None, typer.Option(help="Name of the token.", show_default="the directory's name")] = None,
    read: auth.ReadOption = auth.NONE,
    write: auth.WriteOption = auth.NONE,
    lock: auth.LockOption = auth.NONE,
    call: auth.CallOption = auth.NONE,
    admin: auth.AdminOption = False,
    timeout: TimeoutOption = 30.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Issue a client token, and write a credentials directory.

    The private directory gets the files endpoint, ca.crt and token. The `oarlock` command and the Python client use it
    if OARLOCK_CREDENTIALS names it. This command needs only the cluster token. If you run it again with the same
    directory, it updates the endpoints and the permissions. The token stays the same unless it has been revoked, so
    that copies of the directory keep working.

    Examples:

      oarlock cluster credentials administrator --admin

      oarlock cluster credentials web --read app/ --write app/web/
    """
    permissions = auth.checked_permissions(read, write, lock, call, admin=admin)
    name = name or Path(os.path.abspath(directory)).name
    secret, digest = auth.new_token(name)
    with reporting_file_errors(directory):
        previous = _previous_token(directory)
        is_own = previous.rpartition(".")[0] == name
        client = connect_admin(peer, token_file, timeout)
        url, leader = client.leader()
        if is_own and _is_valid(client, url, name, previous_digest := hashlib.sha256(previous.encode()).hexdigest()):
            secret, digest = previous, previous_digest
        request = {"name": name, "sha256": digest, "replace": is_own, **permissions}
        assert leader.configuration is not None, "a leader has a configuration"
        endpoints = [voter.client_url for voter in leader.configuration.voters]
        files = {"endpoint": ",".join(endpoints).encode(), **_ca_file(), "token": secret.encode()}

        def issue() -> None:
            try:
                client.post(url, "/admin/tokens", request, TokenResponse, what="the token's creation")
            except CallError as error:
                if error.problem.get("code") != "token_exists":
                    raise
                raise CommandError(
                    f"the token {name!r} already exists, and {directory} does not hold it. Nothing was changed. Choose"
                    " a different name with --name, or first revoke that token with `oarlock token revoke`",
                    reason=error.reason,
                    problem=error.problem,
                ) from None

        replace_files(directory, files, commit=issue)
    print_note(f"wrote the token {name!r} to {directory}; to use it, set OARLOCK_CREDENTIALS to that directory")
    if not leader.access_rights:
        print_note("warning: the members ignore all tokens until you run `oarlock auth enable`")
    print_change("", {"name": name, "directory": str(directory), "endpoints": endpoints}, output)


def _is_valid(client: AdminClient, url: str, name: str, digest: str) -> bool:
    """A revoked secret must not be revived, and a secret with an expiry must not become permanent."""
    tokens = client.get(url, "/admin/tokens", TokensResponse).tokens
    return any((token.name, token.sha256, token.expires_at) == (name, digest, None) for token in tokens)


def _previous_token(directory: Path) -> str:
    """Returns the directory's token, or an empty string.

    Raises CommandError for a directory with other contents, in which `token` may be the cluster token.
    """
    if not directory.exists() or not any(not path.name.startswith(".new-") for path in directory.iterdir()):
        return ""
    if not (directory / "endpoint").exists():
        raise CommandError(f"{directory} is neither empty nor a credentials directory: name a new directory", USAGE)
    return read_token(directory / "token") if (directory / "token").exists() else ""


def _ca_file() -> dict[str, bytes]:
    """Returns the CAs that this command trusts, without any key in their file. Raises TlsError."""
    name: str | Path | None = os.environ.get(CA_VARIABLE)
    if not name and (own := find_directory()) is not None and own.is_named and own.ca_file.exists():
        name = own.ca_file
    if not name:
        return {}
    return {"ca.crt": b"".join(split_certificates(pem.certificates(pem.read(Path(name)), name)))}
