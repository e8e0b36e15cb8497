"""Implements `oarlock cluster certificates`, which creates the secrets that the members of a cluster start with.

Invariants:
* An existing CA or cluster token is never changed, so a later run renews a certificate or adds a host.
* A host's directory has everything that its member needs, and never the CA's key.
"""

import datetime
import ipaddress
import re
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from oarlock.cli.cluster.private_files import create_file, replace_files, reporting_file_errors
from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.process.token_reload import read_token
from oarlock.cluster.token import SECRET_BYTES
from oarlock.tls import parse_certificates, pem, split_certificates

if TYPE_CHECKING:  # The module loads `cryptography`, which the other commands of this group do not need.
    from oarlock.tls.ca import KeyPair

CA_DAYS = 3650
MEMBER_DAYS = 365
_DNS_NAME = re.compile(r"(?:[\w][\w-]{0,62}\.)*(?![0-9]+$)[\w][\w-]{0,62}", re.ASCII)


def certificates(
    directory: Annotated[
        Path, typer.Argument(help="Directory for the CA and the cluster token. Keep it private.", show_default=False)
    ],
    hosts: Annotated[
        list[str] | None,
        typer.Argument(help="IP address or DNS name in each member's URLs. Give at least one.", show_default=False),
    ] = None,
    also: Annotated[
        list[str] | None,
        typer.Option(
            metavar="HOST",
            help="Further IP address or DNS name at which clients reach all these members. Repeatable.",
            show_default=False,
        ),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a CA, a cluster token and the members' certificates.

    The command writes ca.pem, ca.key and token to the directory, unless they exist. For each host, it writes a
    subdirectory with the files that the member needs: member.pem, member.key, ca.pem and token.

    A certificate is valid for a year, and the CA for ten years. To renew a certificate or to add a host, run the
    command again with the same directory.

    Examples:

      oarlock cluster certificates secrets 10.0.0.1 10.0.0.2 10.0.0.3 --also oarlock.internal
    """
    from oarlock.tls.ca import issue

    if not hosts:
        raise CommandError("no host was given: name the directory, and then each member's address", USAGE)
    shared_names = also or []
    for host in (*hosts, *shared_names):
        _check_host(host)
    now = datetime.datetime.now(datetime.UTC)
    with reporting_file_errors(directory):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        authority, token = _load_or_create_ca(directory, now), _load_or_create_token(directory / "token")
        trusted = b"".join(split_certificates(authority.certificate))
        for host in dict.fromkeys(hosts):
            names = list(dict.fromkeys((host, *shared_names)))
            pair = issue(authority, host, names, now, MEMBER_DAYS)
            files = {"member.pem": pair.certificate, "member.key": pair.key, "ca.pem": trusted, "token": token}
            replace_files(directory / host, files)
            print_note(f"wrote {directory / host}, with a certificate for {', '.join(names)}")
    print_change("", {"directories": {host: str(directory / host) for host in hosts}}, output)


def _check_host(host: str) -> None:
    try:
        is_valid = not (address := ipaddress.ip_address(host)).is_unspecified and "%" not in str(address)
    except ValueError:
        is_valid = _DNS_NAME.fullmatch(host) is not None
    if not is_valid:
        raise CommandError(
            f"{host!r} is not the IP address or DNS name of a host: give each host separately, without a scheme or a"
            " port",
            USAGE,
        )


def _load_or_create_ca(directory: Path, now: datetime.datetime) -> KeyPair:
    """Raises CommandError, TlsError or OSError."""
    from oarlock.tls import ca

    certificate, key = directory / "ca.pem", directory / "ca.key"
    if not certificate.exists() and not key.exists():
        created = ca.new_ca(f"Oarlock CA {secrets.token_hex(4)}", now, CA_DAYS)  # A successor needs a new subject.
        create_file(key, created.key)
        create_file(certificate, created.certificate)
        print_note(f"created the CA {certificate}; never copy {key} to a member's host")
        return created
    remedy = "Use the directory in which the CA was created, or a new directory for a new CA"
    for path in (certificate, key):
        if not path.exists():
            raise CommandError(f"the CA is incomplete, because {path} is missing. {remedy}", reason="file_error")
    pair = ca.KeyPair(pem.certificates(pem.read(certificate), certificate), pem.private_key(pem.read(key), key))
    if not ca.can_issue(pair):
        why = f"{key} is not the RSA or elliptic curve key of the first certificate in {certificate}"
        raise CommandError(f"{why}. {remedy}", reason="file_error")
    expires_at = parse_certificates(pair.certificate)[0].not_valid_after_utc
    if expires_at <= now:
        why = f"the CA {certificate} expired on {expires_at:%Y-%m-%d}: create a new CA in a new directory"
        raise CommandError(why, reason="file_error")
    if expires_at < now + datetime.timedelta(days=MEMBER_DAYS):
        print_note(f"warning: the CA {certificate} expires on {expires_at:%Y-%m-%d}, so replace it before then")
    return pair


def _load_or_create_token(path: Path) -> bytes:
    if not path.exists():
        create_file(path, f"{secrets.token_hex(SECRET_BYTES)}\n".encode())
        print_note(f"created the cluster token's file {path}")
    return f"{read_token(path)}\n".encode()
