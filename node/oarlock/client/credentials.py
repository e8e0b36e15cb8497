"""Decides which token, certificate and CAs a client uses for each endpoint, and follows changes to their files.

The arguments and the environment variables override single values of the credentials directory. Invariants:

* The directory's token and certificate go only to an endpoint that the directory lists, or over a connection that its
  CA has verified. Any other server is reached as if the directory did not exist.
* The default directory may belong to a different cluster, so its faults do not stop a client that has other endpoints.
* Only connections to a client port present the certificate. A peer port accepts only those of the members' CA.
* A change replaces the whole `Access`, so threads need no mutex, which a fork could leave locked forever.
* No URL that leaves this module has a password, and no object shows a secret in its `repr`.
"""

import base64
import functools
import logging
import math
import os
import ssl
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import httpx

from oarlock.base.credentials_directory import CREDENTIALS_VARIABLE, HOW_TO_SUPPLY, find_directory
from oarlock.base.misspelling import intended_setting
from oarlock.base.token_names import caller_of
from oarlock.client.credential_files import (
    Contents,
    Files,
    KeyPair,
    clean_token,
    files_in,
    read_authorities,
    read_contents,
)
from oarlock.client.endpoints import DEFAULT_ENDPOINTS, parse_urls, without_credentials
from oarlock.tls import (
    CA_VARIABLE,
    CERT_VARIABLE,
    KEY_VARIABLE,
    TlsError,
    client_context,
    client_context_from_file,
)

log = logging.getLogger("oarlock.client")

RELOAD_SECONDS = 2.0
TOKEN_VARIABLE = "OARLOCK_CLIENT_TOKEN"
ENDPOINTS_VARIABLE = "OARLOCK_ENDPOINTS"


class MisspelledVariable(ValueError):
    """The client would connect to a default cluster, although the environment seems to name a different one."""


@dataclass(frozen=True, repr=False)
class Route:
    """One way to reach an endpoint. The sources are sentences for error messages, and may be empty."""

    context: ssl.SSLContext
    authorization: str
    caller: str | bytes  # Routes with the same caller share their idempotency keys. It is empty without a credential.
    url_source: str
    ca_source: str
    identity_source: str


@dataclass(frozen=True, repr=False)
class Access:
    """Everything that a client derives from one state of its files."""

    given: Contents  # from the files that the arguments and variables name
    found: Contents  # from the directory
    listed_urls: list[str]  # with any duplicates
    urls: list[str]
    # Maps a scheme and an address to the paths of its endpoints, longest first, with the routes to try in order.
    routes: dict[tuple[str, bytes], list[tuple[bytes, list[Route]]]]

    def routes_to(self, url: httpx.URL) -> list[Route]:
        """Returns no route if the URL belongs to none of the endpoints."""
        for prefix, routes in self.routes.get((url.scheme, url.netloc), ()):
            if prefix == b"/" or url.raw_path.startswith(prefix):
                return routes
        return []


class Credentials:
    """The endpoints and credentials of one client. The constructor raises ValueError or TlsError."""

    def __init__(
        self,
        endpoints: Sequence[str | Sequence[str]] = (),
        directory: str | os.PathLike[str] | None = None,
        token: str | None = None,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
    ) -> None:
        # For each of these values, None leaves the choice to the directory, and an empty value means "use none".
        self._urls = _given_urls(endpoints)
        if self._urls is None and not directory:
            _check_spelling()
        self.plaintext_addresses: set[bytes] = set()  # See `plaintext.py`.
        self._token = (clean_token(os.environ.get(TOKEN_VARIABLE, "")) or None) if token is None else clean_token(token)
        self._ca_file = (os.environ.get(CA_VARIABLE) or None) if ca_file is None else ca_file
        if cert_file is None:
            cert_file = os.environ.get(CERT_VARIABLE) or None
            key_file = os.environ.get(KEY_VARIABLE) if key_file is None else key_file
        if key_file and not cert_file:
            raise TlsError(f"the key file {key_file} was given without a certificate; also give the certificate file")

        ca = _absolute(self._ca_file)
        authorities = read_authorities(ca, allow_pipe=True) if ca else frozenset()
        self._given_files = Files(
            ca=ca if ca and ca.is_file() else None,  # A pipe cannot be read again.
            certificate=_absolute(cert_file),
            key=_absolute(key_file or cert_file),
        )
        self._directory = find_directory(directory)
        self._found_files = files_in(self._directory) if self._directory else Files()
        if self._token is not None:
            self._found_files = self._found_files._replace(token=None)
        if cert_file is not None:
            self._found_files = self._found_files._replace(certificate=None, key=None)

        given = read_contents(self._given_files, Contents(authorities=authorities))
        found = read_contents(self._found_files, Contents())
        needs_directory = self._urls is None or (self._directory is not None and self._directory.is_named)
        for problem in (*given.problems, *(found.problems if needs_directory else ())):
            raise problem
        self._problems = [str(problem) for problem in found.problems]
        self.access = self._build(given, found)
        has_files = self._directory or any(self._given_files)
        self._reload_at = time.monotonic() + RELOAD_SECONDS if has_files else math.inf

    def urls(self) -> list[str]:
        """Returns a different list object after each change to the endpoints or the credentials. It does no I/O."""
        return self.access.urls

    def current(self) -> Access:
        """Returns `access`, after reading the files again if that is due."""
        if time.monotonic() >= self._reload_at:
            self.reload()
        return self.access

    def reload(self, *, was_rejected: bool = False) -> None:
        """Reads the files again, which takes a fraction of a millisecond unless they have changed."""
        if self._reload_at == math.inf:
            return
        self._reload_at, last = time.monotonic() + RELOAD_SECONDS, self.access
        given = read_contents(self._given_files, last.given)
        given = replace(given, authorities=given.authorities | last.given.authorities)  # as in `tls.ReloadingTrust`
        found = read_contents(self._found_files, last.found, was_rejected=was_rejected)
        problems = [str(problem) for problem in (*given.problems, *found.problems)]
        if (given, found) != (last.given, last.found):
            try:
                self.access = self._build(given, found)
            except TlsError as error:  # The process may have run out of file descriptors.
                problems.append(str(error))
        for problem in problems:
            if problem not in self._problems:
                log.warning("The client keeps its previous credentials, because %s", problem)
        self._problems = problems

    def explain(self, *sources: str) -> str:
        """Joins sources of a `Route` to the faults that the files had when they were last read."""
        return ". ".join(filter(None, (*sources, *(f"A file was ignored, because {one}" for one in self._problems))))

    def _build(self, given: Contents, found: Contents) -> Access:
        urls = (found.urls or [DEFAULT_ENDPOINTS]) if self._urls is None else self._urls
        context_for = functools.cache(_context)
        routes: dict[tuple[str, bytes], list[tuple[bytes, list[Route]]]] = {}
        for text in sorted(urls, key=lambda url: -len(_comparable(url)[2])):
            url, (scheme, address, prefix) = httpx.URL(text), _comparable(text)
            alternatives = [
                Route(
                    context_for(authorities, given.pair or shared.pair),
                    _authorization(url, self._token or shared.token),
                    _caller(self._token or shared.token, given.pair or shared.pair),
                    self._url_source(text, found),
                    self._ca_source(found, is_own=_is_listed(text, found)),
                    self._identity_source(found, is_shared=shared is found),
                )
                for authorities, shared in self._choices(text, given, found)
            ]
            routes.setdefault((scheme, address), []).append((prefix, alternatives))
        listed = [without_credentials(url) for url in urls]
        return Access(given, found, listed, list(dict.fromkeys(listed)), routes)

    def _choices(self, url: str, given: Contents, found: Contents) -> list[tuple[frozenset[bytes], Contents]]:
        """Returns the CAs to try for an endpoint, each with the directory's values for a server that they verify.

        An empty set stands for the system's CAs.
        """
        if _is_listed(url, found):
            return [(found.authorities if self._ca_file is None else given.authorities, found)]
        # A given CA file overrides the directory's, so a CA must be in both to vouch for the directory's cluster.
        common = found.authorities if self._ca_file is None else found.authorities & given.authorities
        foreign = given.authorities, Contents()
        return [(common, found), foreign] if common and url.startswith("https:") else [foreign]

    def _url_source(self, url: str, found: Contents) -> str:
        if _is_listed(url, found):
            return f"The URL is listed in {self._found_files.endpoint}"
        if self._urls is not None:
            return ""
        return f"This is the default URL; to reach a different cluster, give its URL, {HOW_TO_SUPPLY}"

    def _ca_source(self, found: Contents, *, is_own: bool) -> str:
        if self._ca_file:
            return f"The CA was read from {self._ca_file}"
        if self._ca_file is not None or self._directory is None:
            return ""
        if not found.authorities:
            return f"The system's CAs were used, because there is no usable {self._directory.ca_file}"
        return (
            f"The CA was read from {self._directory.ca_file}{'' if is_own else ', and the system CAs were tried too'}"
        )

    def _identity_source(self, found: Contents, *, is_shared: bool) -> str:
        files, directory = self._found_files, self._directory
        if self._token:
            return (
                f"The token was given as an option or in {TOKEN_VARIABLE}, so {directory.path} was not used for it"
                if directory
                else ""
            )
        if is_shared and found.token:
            return f"The token was read from {files.token}"
        if certificate := self._given_files.certificate or (is_shared and found.pair and files.certificate):
            return f"The client certificate was read from {certificate}"
        if directory is None or self._token is not None:
            return f"To supply credentials, {HOW_TO_SUPPLY}"
        if found.token or found.pair:
            return (
                f"The credentials in {directory.path} were not sent, because its file `endpoint` does not list this"
                " URL, and its file `ca.crt` has not verified this server"
            )
        return f"There is no usable {files.token}; {HOW_TO_SUPPLY}"


def _given_urls(endpoints: Sequence[str | Sequence[str]]) -> list[str] | None:
    texts = [text for endpoint in endpoints for text in ([endpoint] if isinstance(endpoint, str) else endpoint)]
    if not texts and ENDPOINTS_VARIABLE in os.environ:
        texts = [os.environ[ENDPOINTS_VARIABLE]]
    return parse_urls(texts) if texts else None


def _check_spelling() -> None:
    unset = [name for name in (ENDPOINTS_VARIABLE, CREDENTIALS_VARIABLE) if name not in os.environ]
    for name in os.environ:
        if name.isidentifier() and (setting := intended_setting(name, unset)):
            raise MisspelledVariable(
                f"the variable {name} is not a setting, so the client could reach the wrong cluster; rename it to"
                f" {setting}, remove it, or give the endpoints explicitly"
            )


def _absolute(file: str | None) -> Path | None:
    return Path(file).absolute() if file else None


def _comparable(text: str) -> tuple[str, bytes, bytes]:
    """Returns the scheme, the address, and the path with a final slash. A proxy may select a cluster by the path."""
    url = httpx.URL(text)
    return url.scheme, url.netloc, url.raw_path.rstrip(b"/") + b"/"


def _is_listed(url: str, found: Contents) -> bool:
    return _comparable(url) in map(_comparable, found.urls)


def _authorization(url: httpx.URL, token: str) -> str:
    """A user and a password in the URL are meant for a proxy, and take precedence over the token."""
    if url.username or url.password:
        return "Basic " + base64.b64encode(f"{url.username}:{url.password}".encode()).decode()
    return token and f"Bearer {token}"


def _caller(token: str, pair: KeyPair | None) -> str | bytes:
    """The client does not parse certificates, so it must assume that a new certificate has a different name."""
    if token:
        return caller_of(token.rpartition(".")[0] or token)
    return pair.content[0] if pair else ""


def _context(authorities: frozenset[bytes], pair: KeyPair | None) -> ssl.SSLContext:
    context = client_context(b"".join(sorted(authorities))) if authorities else client_context_from_file(None)
    if pair:
        pair.load_into(context)
    return context
