"""Implements `oarlock auth` and `oarlock token`, which manage authentication and client tokens.

A token is generated locally, and only its SHA-256 is sent. The response therefore contains no secret, and the request
can be retried if the response is lost. When a command creates a token, it prints only that token to stdout.
"""

import hashlib
import json
from typing import Annotated, Any
from urllib.parse import quote

import typer
from pydantic import TypeAdapter, ValidationError

from oarlock.admin_client.client import AdminClient, after_change
from oarlock.cli.command_base import OutputCommand
from oarlock.cli.connections import connect, connect_admin
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import (
    DEFAULT_ENDPOINTS,
    DEFAULT_PEERS,
    ClientTokenOption,
    EndpointOption,
    OutputOption,
    PeerOption,
    TimeoutOption,
    TokenFileOption,
)
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note, print_result
from oarlock.cli.safe_text import json_text, table, words
from oarlock.client.diagnostics import call_error
from oarlock.cluster.token import generate_client_token
from oarlock.wire.auth_models import AuthResponse, TokenName, TokensResponse

auth = typer.Typer(help="Enable or disable client authentication.", no_args_is_help=True)
token = typer.Typer(help="Manage client tokens and their permissions.", no_args_is_help=True)

NONE: list[str] = []

NameArgument = Annotated[str, typer.Argument(help="Name of the token.", show_default=False)]
ReadOption = Annotated[
    list[str], typer.Option(help="Allow reading the keys with this prefix; '' matches all keys. Repeatable.")
]
WriteOption = Annotated[
    list[str], typer.Option(help="Allow writing, deleting and locking the keys with this prefix. Repeatable.")
]
LockOption = Annotated[
    list[str], typer.Option(help="Allow using the locks and elections whose names have this prefix. Repeatable.")
]
CallOption = Annotated[
    list[str],
    typer.Option(help="Allow calling this command or query of your own state machine; '*' matches all. Repeatable."),
]
AdminOption = Annotated[
    bool, typer.Option("--admin", help="Allow everything, including token management, snapshots and compaction.")
]


def checked_permissions(
    read: list[str], write: list[str], lock: list[str], call: list[str], *, admin: bool
) -> dict[str, Any]:
    """Returns the permissions as fields of a `TokenRequest`, and warns of likely mistakes. Raises CommandError."""
    if not (read or write or lock or call or admin):
        raise CommandError(
            "the token would have no permissions: give --read, --write, --lock, --call or --admin", USAGE
        )
    for target in call or ():
        if target != "*" and ("," in target or "*" in target):
            raise CommandError(
                f"--call {target!r} would match nothing: repeat --call for each name, or give '*' for all names", USAGE
            )
    for option, prefixes in {"--read": read, "--write": write, "--lock": lock}.items():
        for prefix in prefixes:
            if "," in prefix or "*" in prefix:
                print_note(
                    f"warning: {option} {prefix!r} is one literal prefix, in which ',' and '*' have no special meaning."
                    f" Repeat {option} for each prefix, and give no wildcard."
                )
    targets = {"read": read, "write": write, "lock": lock, "call": call}
    lists = {kind: [argument_text(target, f"--{kind}") for target in names] for kind, names in targets.items()}
    return {"admin": admin, **lists}


def checked_name(name: str) -> str:
    """Validates a token name. A valid name is safe to use in a URL path. Raises CommandError."""
    try:
        return TypeAdapter[str](TokenName).validate_python(name)
    except ValidationError:
        rule = "use up to 128 letters, digits, '.', '_' and '-', starting with a letter or a digit"
        raise CommandError(f"{name!r} is not a valid token name: {rule}", USAGE) from None


def _path_segment(name: str) -> str:
    """Encodes the name of a token or a user. Raises CommandError if a proxy could turn it into a different path."""
    if not name.strip(".") or "/" in name:
        remedy = "if a user has this name, delete the user with `etcdctl user delete`"
        raise CommandError(f"{name!r} is not a valid token name: {remedy}", USAGE)
    return quote(argument_text(name, "NAME"), safe="")


def new_token(name: str) -> tuple[str, str]:
    """Generates a client token. Returns the token and its SHA-256 hash. Raises CommandError for an invalid name."""
    secret = generate_client_token(checked_name(name))
    return secret, hashlib.sha256(secret.encode()).hexdigest()


# -- enabling and disabling authentication ----------------------------------------------------------------------------


@auth.command("enable", cls=OutputCommand)
def enable(
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    name: Annotated[
        str, typer.Option(help="Name of the administrator token. An existing token with this name is revoked.")
    ] = "admin",
    timeout: TimeoutOption = 30.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Enable authentication and print a new administrator token.

    Afterward, every client needs a token. If you lose the administrator token, run this command again to issue a new
    one. The command needs only the cluster token.

    Examples:

      oarlock auth enable --token-file token

      export OARLOCK_CLIENT_TOKEN=$(oarlock auth enable --token-file token)
    """
    secret, digest = new_token(name)
    admin = connect_admin(peer, token_file, timeout)
    _switch_auth(admin, {"enabled": True, "name": name, "sha256": digest})
    print_change(secret, {"name": name, "token": secret}, output)
    with after_change("authentication was enabled, and the token above is valid"):
        _wait_for_members(admin, enabled=True)
    print_note("authentication is enabled: every client now needs a token")


@auth.command("disable", cls=OutputCommand)
def disable(
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 30.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Disable authentication, so that every client has full access.

    Existing tokens are kept, but are ignored until authentication is enabled again. The cluster records this choice, so
    `oarlock health` and the console no longer report it as open.

    Examples:

      oarlock auth disable --token-file token
    """
    admin = connect_admin(peer, token_file, timeout)
    _switch_auth(admin, {"enabled": False})
    with after_change("authentication was disabled"):
        _wait_for_members(admin, enabled=False)
    print_note(
        "authentication is disabled: any client that can reach a member can read and write. However, a member with"
        " --tls-client-ca now rejects every client without a certificate"
    )
    print_change("", {"enabled": False}, output)


def _switch_auth(admin: AdminClient, body: dict[str, Any]) -> None:
    url, _ = admin.leader()
    admin.post(url, "/admin/access", body, AuthResponse, what="the authentication change")


def _wait_for_members(admin: AdminClient, *, enabled: bool) -> None:
    """Waits until every member reports that authentication is enabled or disabled, as `enabled` requests.

    On timeout, raises a CommandError that names the members which have not confirmed the change.
    """
    while True:
        lagging = []
        for member in admin.configuration().members:
            status = admin.try_status(member.peer_url)
            if status is None or status.access_rights != enabled:
                lagging.append(member.id)
        if not lagging:
            return
        if not admin.pause():
            raise CommandError(
                f"the change has not been confirmed by {', '.join(lagging)}: check with `oarlock member status` that"
                " every member is running",
                UNKNOWN,
            )


# -- tokens -----------------------------------------------------------------------------------------------------------


@token.command("create", cls=OutputCommand)
def create(
    name: NameArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    read: ReadOption = NONE,
    write: WriteOption = NONE,
    lock: LockOption = NONE,
    call: CallOption = NONE,
    admin: AdminOption = False,
    certificate: Annotated[
        bool,
        typer.Option(
            "--certificate",
            help="Instead of generating a secret, grant the permissions to clients whose certificate has NAME as its"
            " common name. The members must run with --tls-client-ca.",
        ),
    ] = False,
    ttl: Annotated[
        float | None, typer.Option(help="Time until the token expires, such as 30d.", min=1, show_default="never")
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a client token and print it. It cannot be shown again.

    Examples:

      oarlock token create web --read app/ --write app/web/ --ttl 30d

      oarlock token create nightly --lock jobs/

      oarlock token create kube-apiserver-etcd-client --certificate --admin
    """
    permissions = checked_permissions(read, write, lock, call, admin=admin)
    secret, digest = new_token(name)
    body = {"name": name, **({"certificate": True} if certificate else {"sha256": digest}), **permissions}
    if ttl is not None:
        body["ttl_seconds"] = ttl
    client = connect(endpoint, client_token)
    headers = {"content-type": "application/json"}
    response = client.write("POST", "/v1/tokens", json.dumps(body).encode(), headers=headers, idempotent=True)
    if response.status_code != 201:
        raise call_error(response, write=True)
    if certificate:
        print_note(f"clients whose certificate has the common name {name} now have these permissions")
        print_change("", {"name": name, "token": None}, output)
    else:
        print_change(secret, {"name": name, "token": secret}, output)


@token.command("list", cls=OutputCommand)
def list_tokens(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """List all client tokens and their permissions.

    Examples:

      oarlock token list
    """
    response = connect(endpoint, client_token).read("/v1/tokens")
    if response.status_code != 200:
        raise call_error(response, write=False)
    if output is Output.JSON:
        print_result(json_text(response.content))
        return
    rows = [("NAME", "READ", "WRITE", "LOCK", "CALL", "ADMIN", "EXPIRES", "ROLES")]
    for info in TokensResponse.model_validate_json(response.content).tokens:
        read, write, lock, call = map(words, (info.read, info.write, info.lock, info.call))
        kind = " (user)" if info.user else " (certificate)" if info.certificate else ""
        admin, expires = "yes" if info.admin else "", info.expires_at or "never"
        rows.append((words([info.name]) + kind, read, write, lock, call, admin, expires, words(info.roles)))
    has_roles = any(row[-1] for row in rows[1:])
    print_result(table(row if has_roles else row[:-1] for row in rows))


@token.command("revoke", cls=OutputCommand)
def revoke(
    name: NameArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Revoke a client token, so that no member accepts it.

    Examples:

      oarlock token revoke web
    """
    path = f"/v1/tokens/{_path_segment(name)}"
    response = connect(endpoint, client_token).write("DELETE", path)
    if response.status_code != 204:
        raise call_error(response, write=True)
    print_change("", {"name": name}, output)
