"""Runs `kubectl` on behalf of the user, and turns its failures into clear errors.

Invariants:
* This is the only module of the plugin that starts processes. Every process has a timeout, except for a login and
  a port forward.
* This module does not add `--request-timeout` to requests, because that flag turns off kubectl's in-cluster
  configuration. The only exception is the login request.
* If the user may not read one kind of object, the other kinds are still returned. `FoundObjects.denied` reports the
  missing permission.
"""

import json
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest

GET_SECONDS, EXEC_SECONDS = 15.0, 15.0
CLUSTERS, BACKUPS = (f"{plural}.{names.GROUP}" for plural in (names.PLURAL, names.BACKUP_PLURAL))

_LOGIN = threading.Lock()
_FORWARDING = re.compile(r"Forwarding from 127\.0\.0\.1:(\d+) ")
_FORBIDDEN = re.compile(
    r'cannot (?P<verb>\S+) resource "(?P<what>[^"]+)" in API group "[^"]*"(?: in the namespace "(?P<where>[^"]+)")?'
)


@dataclass(frozen=True, slots=True)
class KubectlResult:
    """The exit code, stdout and stderr of a kubectl process."""

    code: int
    output: str
    errors: str


@dataclass(frozen=True, slots=True)
class FoundObjects:
    """The objects that were read. `denied` maps each unreadable kind (such as `pods`) to the missing permission."""

    items: tuple[ReadOnlyManifest, ...]
    denied: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PortForward:
    """A `kubectl port-forward` process that listens on `port` of 127.0.0.1."""

    process: subprocess.Popen[bytes]
    port: int

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


@dataclass(frozen=True, slots=True)
class Kubectl:
    """Runs kubectl with `options` such as `--context=prod`, which select the Kubernetes cluster, namespace and user."""

    options: tuple[str, ...] = ()
    extra_seconds: float = 0.0  # added to every timeout
    has_login: bool = False  # whether the kubeconfig's user has a credential plugin

    def logged_in(self) -> Kubectl:
        """Lets a credential plugin prompt the user, and returns a `Kubectl` for all later calls. Raises CommandError.

        The login needs its own call, because all other calls capture kubectl's input and output and would hide the
        prompt.
        """
        plugin = self.run("config", "view", "--minify", "-o", "jsonpath={.users[*].user.exec.command}")
        if plugin.code or not plugin.output.strip():
            return self
        # If the credential plugin has no cache, every later call takes this much extra time.
        return replace(self, extra_seconds=self.extra_seconds + self._log_in(), has_login=True)

    def _log_in(self) -> float:
        """Sends a request that makes kubectl run its credential plugin, and returns how many seconds it took.

        The request has a timeout, but that timeout does not interrupt the credential plugin while it prompts the user.
        """
        start = time.monotonic()
        command = ["kubectl", "get", f"--request-timeout={GET_SECONDS:.0f}s", *self.options, "--raw=/version"]
        subprocess.run(command, stdout=subprocess.DEVNULL)
        return time.monotonic() - start

    def run(self, *arguments: str, given: str = "", seconds: float = GET_SECONDS) -> KubectlResult:
        """Runs kubectl with `given` on stdin. Raises CommandError if kubectl cannot be started or times out."""
        command = ["kubectl", *arguments[:1], *self.options, *arguments[1:]]
        seconds += self.extra_seconds
        try:
            result = subprocess.run(
                command, input=given, capture_output=True, encoding="utf-8", errors="replace", timeout=seconds
            )
        except FileNotFoundError:
            raise CommandError("kubectl was not found in PATH", reason="no_kubectl") from None
        except OSError as e:
            raise CommandError(f"kubectl cannot be run: {e.strerror}", reason="no_kubectl") from None
        except subprocess.TimeoutExpired:
            text = f"kubectl {arguments[0]} timed out after {seconds:.0f} s"
            raise CommandError(text, UNKNOWN, reason="no_answer") from None
        return KubectlResult(result.returncode, result.stdout, result.stderr)

    def get(self, *arguments: str) -> FoundObjects:
        """Runs `kubectl get`. Raises CommandError for any failure except a missing permission."""
        get_arguments = ("get", "-o", "json", "--ignore-not-found", *arguments)
        try:
            result = self.run(*get_arguments, seconds=GET_SECONDS)
        except CommandError as e:
            if e.reason != "no_answer" or not self.has_login:
                raise
            with _LOGIN:  # The login may have expired during a long-running command.
                self._log_in()
            result = self.run(*get_arguments, seconds=GET_SECONDS)
        denied = parse_denials(result.errors)
        if result.code and not denied:
            raise kubectl_error(result)
        body = _parse_output(result) if result.output.strip() else {"items": []}
        return FoundObjects(tuple(body.get("items", [body])), denied)

    def now(self) -> datetime:
        """Returns the API server's time, or the local time as a fallback.

        The server's time is preferred, because the timestamps in objects come from the server's clock.
        """
        result = self.run("auth", "whoami", "-o", "json")
        stamp = _parse_output(result)["metadata"].get("creationTimestamp") if result.code == 0 else None
        return datetime.fromisoformat(stamp) if stamp else datetime.now(UTC)

    def change(self, *arguments: str) -> None:
        """Runs a kubectl command that modifies an object. Raises CommandError if it fails."""
        result = self.run(*arguments)
        if result.code:
            raise kubectl_error(result)

    def create(self, manifest: ReadOnlyManifest, *options: str) -> ReadOnlyManifest:
        """Creates an object, and returns it as the API server stored it. Raises CommandError."""
        result = self.run("create", "-f", "-", "-o", "json", *options, given=json.dumps(manifest))
        if result.code:
            raise kubectl_error(result, FAILED if "--dry-run=server" in options else UNKNOWN)
        created: ReadOnlyManifest = _parse_output(result, UNKNOWN)
        return created

    def forward_port(self, pod: str, port: int) -> PortForward:
        """Forwards a free local port to the Pod's port, and returns once kubectl is listening. Raises CommandError."""
        command = ["kubectl", "port-forward", *self.options, "--address=127.0.0.1", f"pod/{pod}", f":{port}"]
        deadline = time.monotonic() + EXEC_SECONDS + self.extra_seconds
        # kubectl prints a line for each connection, so a pipe that nobody reads would eventually block it.
        with tempfile.TemporaryFile("a+", encoding="utf-8", errors="replace") as output:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            while time.monotonic() < deadline:
                code = process.poll()
                output.seek(0)
                printed = output.read()
                if code is not None:
                    raise kubectl_error(KubectlResult(code, "", printed))
                if match := _FORWARDING.search(printed):
                    return PortForward(process, int(match[1]))
                time.sleep(0.05)
        process.kill()
        process.wait()
        raise CommandError(f"kubectl port-forward to {pod} timed out", reason="no_answer")

    def member(
        self,
        pod: str,
        *arguments: str,
        container: str = "oarlock",
        changes: bool = False,
        seconds: float = EXEC_SECONDS,
    ) -> Any:
        """Runs `oarlock` in the Pod and returns its JSON output. Raises CommandError with the command's exit code."""
        result = self.run("exec", pod, "-c", container, "--", "oarlock", *arguments, "--json", seconds=seconds)
        if result.code:
            raise parse_member_error(result) or kubectl_error(result, UNKNOWN if changes else FAILED)
        try:
            return json.loads(result.output)
        except ValueError:
            raise CommandError(
                f"the output of oarlock in {pod} is not JSON: {result.output[:200]!r}", UNKNOWN
            ) from None


# -- parsing kubectl's output (pure) -----------------------------------------------------------------------------------


def _parse_output(result: KubectlResult, code: int = FAILED) -> Any:
    """Returns the JSON that kubectl printed.

    Raises CommandError with the exit code `code` if the output is not JSON. This can happen if a wrapper script around
    kubectl prints additional text.
    """
    try:
        return json.loads(result.output)
    except ValueError as e:
        text = f"the output of kubectl is not JSON ({e}): check whether a wrapper or an alias of kubectl prints text"
        raise CommandError(text, code, reason="kubectl_failed") from None


def parse_denials(errors: str) -> dict[str, str]:
    """Returns a description of each missing permission in kubectl's stderr, keyed by the kind of object."""
    denied = {}
    for line in errors.splitlines():
        if "Forbidden" in line and (match := _FORBIDDEN.search(line)):
            where = f" in namespace {match['where']}" if match["where"] else ""
            denied[match["what"]] = f"you may not {match['verb']} {match['what']}{where}"
    return denied


def missing_permission(denied: Mapping[str, str]) -> CommandError:
    text = f"{'; '.join(denied.values())}: see docs/run/kubernetes-tasks.md#grant-permissions-for-the-plugin"
    return CommandError(text, reason="forbidden")


def parse_member_error(result: KubectlResult) -> CommandError | None:
    """Returns the error that `oarlock` printed in a Pod, or None.

    That error is one line of JSON, and kubectl prints its own error after it.
    """
    for line in result.errors.splitlines():
        if line.startswith("{"):
            try:
                problem = json.loads(line)
                detail = str(problem["detail"])
            except ValueError, KeyError, TypeError:
                continue
            code = result.code if result.code in (FAILED, USAGE, UNKNOWN) else UNKNOWN
            return CommandError(detail, code, reason=str(problem.get("code", "failed")), problem=problem)
    return None


def kubectl_error(result: KubectlResult, code: int = FAILED) -> CommandError:
    """Returns an error that explains why kubectl failed.

    The error's exit code is FAILED if kubectl's output proves that the request changed nothing. Otherwise, the exit
    code is the value of the parameter `code`.
    """
    if denied := parse_denials(result.errors):
        return missing_permission(denied)
    lines = [line for line in result.errors.splitlines() if line.strip() and not re.match(r"[EWI]\d{4} ", line)]
    message = (
        re.sub(r"^(error|Error from server)(: | \((\w+)\): )", "", lines[-1]) if lines else "failed without a message"
    )
    if unknown := re.search(r'have a resource type "([^"]+)"', message):
        text = (
            f"this Kubernetes cluster has no resource type {unknown[1]}: install or upgrade the operator, or choose a "
            "different --context"
        )
        return CommandError(text, reason="not_installed")
    nothing_ran = "(NotFound)" in result.errors or "unable to upgrade connection" in result.errors
    return CommandError(f"kubectl: {message}", FAILED if nothing_ran else code, reason="kubectl_failed")
