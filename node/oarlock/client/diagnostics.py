"""Explains a failed request to the user: a wrong port, scheme or certificate, a proxy, or a member's own error.

The CLI commands and the admin client use the errors that this module builds. Unlike `responses.py`, this module may
open another connection to find the cause. The error for a write always states whether the write may have been applied.
"""

import os
import re
import socket
import ssl
from typing import Any

import httpx

from oarlock.base.credentials_directory import HOW_TO_SUPPLY, find_directory
from oarlock.client.responses import advice_of, notes_of
from oarlock.errors import CallError, WrongEndpoint
from oarlock.tls import (
    CA_VARIABLE,
    CERT_VARIABLE,
    MAYBE_REJECTED,
    NOT_TLS,
    REMEDIES,
    TlsError,
    certificate_infos,
    client_context_from_file,
    default_client_context,
)

CONNECT_SECONDS = 3.0
GATEWAY = (502, 503, 504)  # A proxy responds with these when it cannot reach the member.
OTHER_MACHINE = "this cluster runs "  # The client port starts with these words if the route needs another machine.

UNKNOWN_SENTENCE = "The write may have been applied. Check the current state before you retry it."
NOT_APPLIED_SENTENCE = "Nothing was changed."
CA_REMEDY = f"Pass the CA certificate with `oarlock --ca-file FILE COMMAND` or OARLOCK_CA_FILE, or {HOW_TO_SUPPLY}"


def trusted_context() -> ssl.SSLContext:
    """Returns a TLS context for a peer port. Raises CallError.

    It trusts the CA in OARLOCK_CA_FILE, or else both the credentials directory's CA and the system's CAs. The directory
    lists no peer URLs, so it may belong to a different cluster. It may also be missing, until a command creates it.
    """
    directory = None if os.environ.get(CA_VARIABLE) else find_directory()
    try:
        if directory is None or not os.path.exists(directory.ca_file):
            return default_client_context()
        context = client_context_from_file(directory.ca_file)
    except TlsError as error:
        if directory is not None and not directory.is_named:
            return default_client_context()
        raise CallError(str(error), reason="file_error") from None
    context.load_default_certs()
    return context


def problem_of(response: httpx.Response) -> dict[str, Any]:
    """Returns the response's problem details (RFC 9457). If it has none, builds them from the HTTP status."""
    code = response.status_code
    fallback = {
        "status": code,
        "code": "http_error",
        "detail": f"HTTP {code}",
        "retryable": False,
        "outcome": "unknown",
    }
    return _problem(response) or fallback


def _problem(response: httpx.Response) -> dict[str, Any] | None:
    try:
        body = response.json()
    except ValueError, RecursionError:
        return None
    if not isinstance(body, dict) or body.get("outcome") not in ("not_applied", "unknown"):
        return None  # API gateways send JSON with a "code" too.
    return body if isinstance(body.get("code"), str) else None


def check_port(url: str, response: httpx.Response, *, admin: bool = False, write: bool = False) -> None:
    """Raises WrongEndpoint if the response shows that `url` is the wrong port of a member, or not a member at all.

    Raises CallError if a proxy reports that it cannot reach the member. Pass `admin=True` if the caller expects a peer
    port instead of a client port. A peer port does not send the Oarlock-Member header, so with `admin=True`, a
    successful response does not need that header.
    """
    problem = _problem(response) if response.status_code >= 400 else None
    code = problem["code"] if problem is not None else ""
    expected = "the peer URL, port 2380 by default" if admin else "the client URL, port 2379 by default"
    if problem is not None and code == "no_such_route" and str(problem.get("detail")).startswith(OTHER_MACHINE):
        raise WrongEndpoint(f"{url}: {problem['detail']}", reason="wrong_url")
    if code in ("no_such_route", "method_not_allowed"):
        text = f"{url} is the wrong port of a member: this command takes {expected}"
        if (path := httpx.URL(url).path) != "/":
            surplus = "/v1" if path.endswith("/v1") else path
            text = f"{url} has no such route: remove {surplus} from the URL, or check that the proxy removes that path"
        elif not admin and problem is not None:
            text += f". The member reports: {problem.get('detail')}"
        raise WrongEndpoint(text, reason="wrong_url")
    if code == "unauthorized" and not admin:
        text = f"{url} is a member's peer URL: this command takes {expected}"
        if httpx.URL(url).path != "/":
            text += ". An embedded member needs console=True, and its cluster token in OARLOCK_CLIENT_TOKEN"
        raise WrongEndpoint(text, reason="wrong_url")
    if problem is None and "oarlock-member" not in response.headers and not (admin and response.is_success):
        raise foreign_server(url, response, write=write)


def foreign_server(url: str, response: httpx.Response, *, write: bool) -> CallError:
    """Returns the error for a response that comes from a web server or a proxy instead of a member."""
    kind = response.headers.get("content-type", "no content type").partition(";")[0]
    text = f"{url} did not respond like an Oarlock member: it returned HTTP {response.status_code} with {kind}"
    if "location" in response.headers:
        text += f", and redirects to {response.headers['location']}"
    elif response.status_code == 400 and "https" in response.text.lower():
        text += ". The server requires https://"
    elif response.status_code == 413:
        text += ". A proxy limits the size of requests (client_max_body_size in nginx)"
    end = f". {UNKNOWN_SENTENCE}" if write else ""
    if response.status_code in GATEWAY:
        return CallError(f"{text}. A proxy got no response from the member{end}", reason="no_answer", unknown=write)
    return WrongEndpoint(text + end, reason="wrong_url", unknown=write)


def connect_failed(url: str, error: httpx.HTTPError, *, write: bool = False) -> CallError:
    """Returns the error for a failed connection attempt. The request was not sent, so nothing was changed."""
    end = notes_of(error) + (f". {NOT_APPLIED_SENTENCE}" if write else "")
    text = f"{url} cannot be reached: {_describe_error(error)}"
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return WrongEndpoint(f"{text}. {_describe_untrusted(url, cause)}{end}", reason="wrong_certificate")
        if isinstance(cause, ssl.SSLError) and cause.reason in NOT_TLS:
            return WrongEndpoint(f"{text}. This port does not use TLS; use http://{end}", reason="wrong_url")
        cause = cause.__context__
    return CallError(text + end, reason="unreachable")


def no_response(url: str, error: httpx.HTTPError, *, write: bool = False) -> CallError:
    """Returns the error for a request that was sent but got no response. The outcome of such a request is unknown."""
    end = notes_of(error) + (f". {UNKNOWN_SENTENCE}" if write else "")
    text = f"{url} did not respond: {_describe_error(error)}"
    closed = isinstance(error, (httpx.ReadError, httpx.RemoteProtocolError))
    if closed and url.startswith("https:"):
        text += f". {MAYBE_REJECTED}" if os.environ.get(CERT_VARIABLE) else ""
    elif closed and speaks_tls(url):
        return WrongEndpoint(f"{text}. This port uses TLS; use https://{end}", reason="wrong_url", unknown=write)
    return CallError(text + end, reason="no_answer", unknown=write)


def _describe_untrusted(url: str, error: ssl.SSLCertVerificationError) -> str:
    """Describes the certificate that the server presents, and how to fix the verification error."""
    address = httpx.URL(url)
    remedy = REMEDIES.get(error.verify_code, CA_REMEDY)
    try:
        pem = ssl.get_server_certificate((address.host, address.port or 443), timeout=CONNECT_SECONDS)
        return f"Its certificate is {certificate_infos(pem.encode())[0]}. {remedy}"
    except OSError, ValueError:
        return remedy


def _describe_error(error: httpx.HTTPError) -> str:
    return re.sub(r"^_ssl\.c:\d+: ", "", str(error)).rstrip(".") or type(error).__name__


def speaks_tls(url: str) -> bool:
    """Returns True if the port accepts a TLS handshake.

    This check is needed because a TLS server may close a plaintext connection without sending any error.
    """
    address = httpx.URL(url)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        with socket.create_connection((address.host, address.port or 80), CONNECT_SECONDS) as connection:
            context.wrap_socket(connection).close()
    except OSError:
        return False
    return True


def another_member_may_apply(response: httpx.Response) -> bool:
    """Returns True if the response has status 503, is marked as retryable, and has the outcome `not_applied`.

    After such a response, even a write can safely be retried on a different member.
    """
    if response.status_code != 503:
        return False
    problem = problem_of(response)
    return problem.get("outcome") == "not_applied" and problem.get("retryable") is True


def call_error(response: httpx.Response, *, write: bool, url: str = "") -> CallError:
    """Converts a member's error response to a CallError. If `url` is a URL, the error message starts with that URL."""
    problem = problem_of(response)
    text = f"{url}{': ' if url else ''}{problem.get('detail') or problem.get('title')} ({problem['code']})"
    text += advice_of(response, problem["code"])
    if not write:
        return CallError(text, problem=problem)
    if problem.get("outcome") == "not_applied":
        return CallError(f"{text}. {NOT_APPLIED_SENTENCE}", problem=problem)
    return CallError(with_unknown_outcome(text), unknown=True, problem=problem)


def with_unknown_outcome(text: str) -> str:
    """Adds that the write may have been applied, unless the member's message already states that."""
    return text if "may have been applied" in text else f"{text}. {UNKNOWN_SENTENCE}"
