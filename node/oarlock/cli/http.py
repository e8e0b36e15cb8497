"""How the commands talk to members: a few endpoints tried in turn, problems turned into sentences.

* A request that may have changed something goes on to the next member only if it never left (connection refused), was
  refused for now and certainly not applied (rule 8), or carries an Idempotency-Key (a repeat returns the first result).
* An error always says whether the write may have happened.
* With several endpoints, members are probed before the request is sent, so a silent member costs only a second.
* A wrong URL ends the command at once, by name: neither time nor another member mends it.
"""

from __future__ import annotations

import re
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from typing import Any

import httpx

from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError
from oarlock.cli.redaction import HIDDEN
from oarlock.tls import NOT_TLS, REMEDIES, TlsError, shown_by, trusted
from oarlock.urls import is_base_url
from oarlock.version import __version__

CONNECT_SECONDS = 3.0
ATTEMPTS = 4  # of a request that may be repeated
PROBE_SECONDS = (1.0, 3.0)  # The second round is for slow networks, and runs only if no member responded in the first.
RETRY_SECONDS = 30.0  # No further round of attempts starts after this time.
GATEWAY = (502, 503, 504)  # A proxy responds with these when it cannot reach the member.
RECORDED = (404, 409, 412)  # A repeated write gets these errors only if its first attempt changed nothing either.
PASSING = (429, *GATEWAY)  # statuses that another member, or a later moment, may not give
PAUSE_SECONDS = 0.5


UNKNOWN_SENTENCE = "The write may have been applied: read before you repeat it."
NOT_APPLIED_SENTENCE = "Nothing was changed."


def make_client(token: str | None = None, timeout_seconds: float = 15.0) -> httpx.Client:
    """Proxies in the environment are not used: members are reached directly."""
    headers = {"user-agent": f"oarlock/{__version__}", "accept-encoding": "identity"}
    if token:
        headers["authorization"] = f"Bearer {token}"
    timeout = httpx.Timeout(timeout_seconds, connect=CONNECT_SECONDS)
    return httpx.Client(headers=headers, timeout=timeout, trust_env=False, verify=_trusted())


def checked_token(token: str | None) -> str | None:
    """Returns the token without what an editor has added to it. Raises CommandError, which never contains the token."""
    if token is None:
        return None
    from oarlock.client.credentials import clean_token  # Importing the client is slow, and most calls have no token.

    try:
        return clean_token(token)
    except ValueError as e:
        raise CommandError(f"{e} (from --token or OARLOCK_CLIENT_TOKEN)", USAGE) from None


def _trusted() -> ssl.SSLContext:
    """Whose members are trusted: of `--ca-file`, or what the system trusts. Raises CommandError."""
    try:
        return trusted()
    except TlsError as e:
        raise CommandError(str(e), reason="file_error") from None


class Mistake(CommandError):
    """A URL or a token is wrong: it is not tried again."""


def split_endpoints(values: Sequence[str]) -> list[str]:
    """URLs given one by one or separated by commas, without their last slash. Raises CommandError."""
    urls = [url.strip().rstrip("/") for value in values for url in value.split(",") if url.strip()]
    for position, url in enumerate(urls):
        if not is_base_url(url):
            # A comma in a password splits the URL, and then the part before the comma has no @.
            cut = any("@" in later and "://" not in later for later in urls[position + 1 :])
            shown = _without_secrets(f"{url}@" if cut else url)
            raise CommandError(f"{shown!r} is not a URL of a member, as in http://10.0.0.1:2379", USAGE)
    if not urls:
        raise CommandError("no endpoint is given", USAGE)
    return urls


def _without_secrets(url: str) -> str:
    """Hides the credentials and the query of a text that cannot be parsed as a URL."""
    url = re.sub(r"^(\w+://)?.*@", rf"\1{HIDDEN}@", url, flags=re.DOTALL)
    return re.sub(r"\?.+", f"?{HIDDEN}", url, flags=re.DOTALL)


def single_endpoint(value: str) -> str:
    """Raises CommandError."""
    urls = split_endpoints([value])
    if len(urls) > 1:
        raise CommandError(f"{value!r} is more than one URL: this concerns one member", USAGE)
    return urls[0]


def problem_of(response: httpx.Response) -> dict[str, Any]:
    """The problem in an answer; for anything else one made of the status."""
    code = response.status_code
    made = {"status": code, "code": "http_error", "detail": f"HTTP {code}", "retryable": False, "outcome": "unknown"}
    return _problem(response) or made


def _problem(response: httpx.Response) -> dict[str, Any] | None:
    try:
        body = response.json()
    except (ValueError, RecursionError):
        return None
    if not isinstance(body, dict) or body.get("outcome") not in ("not_applied", "unknown"):
        return None  # API gateways send JSON with a "code" too.
    return body if isinstance(body.get("code"), str) else None


def check_port(url: str, response: httpx.Response, *, admin: bool = False, write: bool = False) -> None:
    """Raises Mistake if the answer shows that `url` is another port of a member, or no member's at all.

    Raises CommandError for the error page of a proxy that cannot reach the member.
    `admin`: it should be a peer port, whose answers have no header of ours; else a client port.
    """
    problem = _problem(response) if response.status_code >= 400 else None
    code = problem["code"] if problem is not None else ""
    wanted = "the peer URL, port 2380 by default" if admin else "the client URL, port 2379 by default"
    if code in ("no_such_route", "method_not_allowed"):
        text = f"{url} is another port of a member: this command takes {wanted}"
        if (path := httpx.URL(url).path) != "/":
            surplus = "/v1" if path.endswith("/v1") else path
            text = f"{url} has no such route: remove {surplus} from the URL, or check that the proxy removes it"
        elif not admin and problem is not None:
            text += f". The member says: {problem.get('detail')}"
        raise Mistake(text, reason="wrong_url")
    if code == "unauthorized" and not admin:
        raise Mistake(f"{url} is a member's peer URL: this command takes {wanted}", reason="wrong_url")
    if problem is None and "oarlock-member" not in response.headers and not (admin and response.is_success):
        raise no_member(url, response, write=write)


def no_member(url: str, response: httpx.Response, *, write: bool) -> CommandError:
    """Something else answers there: a web server, a proxy."""
    kind = response.headers.get("content-type", "nothing").partition(";")[0]
    text = f"{url} does not answer like a member of Oarlock, but with HTTP {response.status_code} and {kind}"
    if "location" in response.headers:
        text += f", and sends on to {response.headers['location']}"
    elif response.status_code == 400 and "https" in response.text.lower():
        text += ": it wants https://"
    elif response.status_code == 413:
        text += ": a proxy limits the size of requests (client_max_body_size in nginx)"
    end, code = (f". {UNKNOWN_SENTENCE}", UNKNOWN) if write else ("", FAILED)
    if response.status_code in GATEWAY:
        return CommandError(f"{text}: a proxy got no response from the member{end}", code, reason="no_answer")
    return Mistake(text + end, code, reason="wrong_url")


def unreachable(url: str, error: httpx.HTTPError, *, write: bool = False) -> CommandError:
    """Nothing was sent, so that nothing was changed."""
    end = f". {NOT_APPLIED_SENTENCE}" if write else ""
    text = f"{url} cannot be reached: {_why(error)}"
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return Mistake(f"{text}. {_not_trusted(url, cause)}{end}", reason="wrong_certificate")
        if isinstance(cause, ssl.SSLError) and cause.reason in NOT_TLS:
            return Mistake(f"{text}. This member speaks http://, not https://{end}", reason="wrong_url")
        cause = cause.__context__
    return CommandError(text + end, reason="unreachable")


def no_answer(url: str, error: httpx.HTTPError, *, write: bool = False) -> CommandError:
    """The request was sent, and what came of it is not known."""
    end, code = (f". {UNKNOWN_SENTENCE}", UNKNOWN) if write else ("", FAILED)
    text = f"{url} did not answer: {_why(error)}"
    if isinstance(error, (httpx.ReadError, httpx.RemoteProtocolError)) and speaks_tls(url):
        return Mistake(f"{text}. It speaks https://{end}", code, reason="wrong_url")
    return CommandError(text + end, code, reason="no_answer")


def _not_trusted(url: str, error: ssl.SSLCertVerificationError) -> str:
    """What is there instead, and what to do."""
    place = httpx.URL(url)
    remedy = REMEDIES.get(error.verify_code, "--ca-file, or OARLOCK_CA_FILE, names the authority's certificate")
    try:
        pem = ssl.get_server_certificate((place.host, place.port or 443), timeout=CONNECT_SECONDS)
        return f"Its certificate is {shown_by(pem.encode())[0]}. {remedy}"
    except (OSError, ValueError):
        return remedy


def _why(error: httpx.HTTPError) -> str:
    return str(error).rstrip(".") or type(error).__name__


def speaks_tls(url: str) -> bool:
    """Such a server may cut a plain connection without a word."""
    place = httpx.URL(url)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        with socket.create_connection((place.host, place.port or 80), CONNECT_SECONDS) as plain:
            context.wrap_socket(plain).close()
    except OSError:
        return False
    return True


def refused_for_now(response: httpx.Response) -> bool:
    """Is it sure that this member did nothing, and may another one do it? Even a write may go on to that one then."""
    if response.status_code != 503:
        return False
    problem = problem_of(response)
    return problem.get("outcome") == "not_applied" and problem.get("retryable") is True


def error_of(response: httpx.Response, *, write: bool, at: str = "") -> CommandError:
    """A problem as a sentence and an exit code. `at` is the URL, where it matters which member refuses."""
    problem = problem_of(response)
    text = f"{at}{': ' if at else ''}{problem.get('detail') or problem.get('title')} ({problem['code']})"
    if not write:
        return CommandError(text, problem=problem)
    if problem.get("outcome") == "not_applied":
        return CommandError(f"{text}. {NOT_APPLIED_SENTENCE}", FAILED, problem=problem)
    return CommandError(f"{text}. {UNKNOWN_SENTENCE}", UNKNOWN, problem=problem)


class Endpoints:
    """A few members that answer alike."""

    def __init__(self, urls: Sequence[str], client: httpx.Client) -> None:
        self.urls = list(urls)
        self.client = client

    def read(self, path: str, *, headers: Mapping[str, str] | None = None) -> httpx.Response:
        """GET from the first member that answers; refusals that may pass are tried again. Raises CommandError."""
        return self._ask("GET", path, b"", headers or {}, write=False, repeat=True)

    def write(
        self,
        method: str,
        path: str,
        content: bytes = b"",
        *,
        headers: Mapping[str, str] | None = None,
        again: bool = False,
    ) -> httpx.Response:
        """Sent until a member takes it. Until the outcome is known, if it has an Idempotency-Key, or `again` says that
        a repeat changes nothing. Raises CommandError."""
        headers = headers or {}
        return self._ask(method, path, content, headers, write=True, repeat=again or "idempotency-key" in headers)

    def _ask(
        self, method: str, path: str, content: bytes, headers: Mapping[str, str], *, write: bool, repeat: bool
    ) -> httpx.Response:
        last: CommandError | None = None
        end = time.monotonic() + RETRY_SECONDS
        for attempt in range(ATTEMPTS if repeat else 1):
            if attempt and time.monotonic() > end:
                break
            if attempt:
                time.sleep(PAUSE_SECONDS * attempt)
            for url in list(self.urls):
                final = False
                try:
                    response = self.client.request(method, url + path, content=content or None, headers=dict(headers))
                    check_port(url, response, write=write)
                    passing = refused_for_now(response) or (repeat and response.status_code in PASSING)
                    settles = response.is_success or response.status_code in RECORDED
                    if not passing and (settles or last is None or last.code != UNKNOWN):
                        return response
                    error, final = error_of(response, write=write, at=url), not passing
                except CommandError as e:
                    error, final = e, not repeat or isinstance(e, Mistake)
                except httpx.InvalidURL as e:
                    error, final = CommandError(f"an argument cannot be sent to {url}: {e}", USAGE), True
                except (httpx.ConnectError, httpx.ConnectTimeout) as e:  # it never left
                    error = unreachable(url, e, write=write)
                    if last is not None:
                        continue
                    final = isinstance(error, Mistake)
                except httpx.HTTPError as e:
                    error = no_answer(url, e, write=write)
                    final = not repeat or isinstance(error, Mistake)
                    if isinstance(e, httpx.TimeoutException):
                        self.urls.sort(key=url.__eq__)  # Later requests try this member last.
                if last is None or last.code != UNKNOWN:  # no later refusal makes an earlier attempt certain
                    last = error
                if final:
                    raise last
        assert last is not None, "one attempt at least"
        raise last


def responsive_first(urls: Sequence[str], client: httpx.Client) -> list[str]:
    """Returns the URLs in their order, except that those which fail a probe come last.

    A stopped member accepts connections and never responds. A request that is sent to it would wait for its whole
    timeout, and a write would end with an unknown outcome.
    """
    for seconds in PROBE_SECONDS if len(urls) > 1 else ():
        failed: list[str] = []
        timed_out = False
        for url in urls:
            try:
                if client.get(f"{url}/v1/status", timeout=seconds).status_code not in GATEWAY:
                    return sorted(urls, key=failed.__contains__)
                failed.append(url)
            except httpx.TimeoutException:
                failed.append(url)
                timed_out = True
            except httpx.HTTPError:
                pass  # The request will fail as quickly, and will report a wrong scheme or certificate.
        if not timed_out:
            break
    return list(urls)


def connect(endpoints: Sequence[str], token: str | None) -> Endpoints:
    """The members that a command's options name. Raises CommandError."""
    urls, client = split_endpoints(endpoints), make_client(checked_token(token))
    return Endpoints(responsive_first(urls, client), client)
