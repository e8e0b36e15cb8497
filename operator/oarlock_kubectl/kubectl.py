"""Runs `kubectl` as its user would, and understands what it says when it fails.

Rules of this module:
* It is the only one here that starts processes. Each ends by itself, or after `seconds`. Only a login has no limit.
* It never adds `--request-timeout` to a request, because that flag turns off kubectl's in-cluster configuration.
* A right that is missing for one kind of object hides that kind alone: `FoundObjects.denied` names it.
"""

from __future__ import annotations

import json
import re
import subprocess
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError
from oarlock_operator import names

Manifest = Mapping[str, Any]

GET_SECONDS, EXEC_SECONDS = 15.0, 15.0
CLUSTERS, BACKUPS = (f"{plural}.{names.GROUP}" for plural in (names.PLURAL, names.BACKUP_PLURAL))

_LOGIN = threading.Lock()
_FORBIDDEN = re.compile(
    r'cannot (?P<verb>\S+) resource "(?P<what>[^"]+)" in API group "[^"]*"(?: in the namespace "(?P<where>[^"]+)")?'
)


@dataclass(frozen=True, slots=True)
class KubectlResult:
    """What a command left behind."""

    code: int
    output: str
    errors: str


@dataclass(frozen=True, slots=True)
class FoundObjects:
    """Objects, and by kind (plural, as in `pods`) the rights that were missing to read others."""

    items: tuple[Manifest, ...]
    denied: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Kubectl:
    """`options` say which cluster and namespace, and who asks: `--context=prod`."""

    options: tuple[str, ...] = ()
    extra_seconds: float = 0.0  # added to every time limit
    has_login: bool = False  # the kubeconfig's user has a credential plugin

    def logged_in(self) -> Kubectl:
        """Lets a credential plugin prompt the user, whose terminal the other calls hide. Raises CommandError."""
        plugin = self.run("config", "view", "--minify", "-o", "jsonpath={.users[*].user.exec.command}")
        if plugin.code or not plugin.output.strip():
            return self
        # A plugin that caches nothing takes as long again in every call.
        return replace(self, extra_seconds=self.extra_seconds + self._log_in(), has_login=True)

    def _log_in(self) -> float:
        """Returns the seconds it took. The request's limit does not stop the plugin, and the response is ignored."""
        start = time.monotonic()
        command = ["kubectl", "get", f"--request-timeout={GET_SECONDS:.0f}s", *self.options, "--raw=/version"]
        subprocess.run(command, stdout=subprocess.DEVNULL)
        return time.monotonic() - start

    def run(self, *arguments: str, given: str = "", seconds: float = GET_SECONDS) -> KubectlResult:
        """Raises CommandError where there is no kubectl, or where it does not end."""
        command = ["kubectl", *arguments[:1], *self.options, *arguments[1:]]
        seconds += self.extra_seconds
        try:
            done = subprocess.run(
                command, input=given, capture_output=True, encoding="utf-8", errors="replace", timeout=seconds
            )
        except FileNotFoundError:
            raise CommandError("there is no kubectl in PATH", reason="no_kubectl") from None
        except OSError as e:
            raise CommandError(f"kubectl cannot be run: {e.strerror}", reason="no_kubectl") from None
        except subprocess.TimeoutExpired:
            text = f"kubectl {arguments[0]} has not answered in {seconds:.0f} s"
            raise CommandError(text, UNKNOWN, reason="no_answer") from None
        return KubectlResult(done.returncode, done.stdout, done.stderr)

    def get(self, *arguments: str) -> FoundObjects:
        """Raises CommandError, but not for a missing right."""
        asked = ("get", "-o", "json", "--ignore-not-found", *arguments)
        try:
            done = self.run(*asked, seconds=GET_SECONDS)
        except CommandError as e:
            if e.reason != "no_answer" or not self.has_login:
                raise
            with _LOGIN:  # the login may have expired while a long command ran
                self._log_in()
            done = self.run(*asked, seconds=GET_SECONDS)
        denied = denials(done.errors)
        if done.code and not denied:
            raise kubectl_error(done)
        body = _printed(done) if done.output.strip() else {"items": []}
        return FoundObjects(tuple(body.get("items", [body])), denied)

    def now(self) -> datetime:
        """By the API server's clock, which dates what is read; by this machine's where the server does not say."""
        done = self.run("auth", "whoami", "-o", "json")
        stamp = _printed(done)["metadata"].get("creationTimestamp") if done.code == 0 else None
        return datetime.fromisoformat(stamp) if stamp else datetime.now(UTC)

    def change(self, *arguments: str) -> None:
        """Raises CommandError."""
        done = self.run(*arguments)
        if done.code:
            raise kubectl_error(done)

    def create(self, manifest: Manifest, *options: str) -> Manifest:
        """The object as it was made. Raises CommandError."""
        done = self.run("create", "-f", "-", "-o", "json", *options, given=json.dumps(manifest))
        if done.code:
            raise kubectl_error(done, FAILED if "--dry-run=server" in options else UNKNOWN)
        made: Manifest = _printed(done, UNKNOWN)
        return made

    def member(self, pod: str, *arguments: str, changes: bool = False, seconds: float = EXEC_SECONDS) -> Any:
        """The JSON that the command `oarlock` gives in this pod. Raises CommandError, with the command's exit code."""
        done = self.run("exec", pod, "-c", "oarlock", "--", "oarlock", *arguments, "--json", seconds=seconds)
        if done.code:
            raise told(done) or kubectl_error(done, UNKNOWN if changes else FAILED)
        try:
            return json.loads(done.output)
        except ValueError:
            raise CommandError(f"{pod} answered what is no JSON: {done.output[:200]!r}", UNKNOWN) from None


# -- what kubectl says: pure -------------------------------------------------------------------------------------------


def _printed(done: KubectlResult, code: int = FAILED) -> Any:
    """Returns the JSON that kubectl printed. Raises CommandError with `code`, for example if a wrapper added a line."""
    try:
        return json.loads(done.output)
    except ValueError as e:
        text = f"the output of kubectl is not JSON ({e}): check whether a wrapper or an alias of kubectl prints text"
        raise CommandError(text, code, reason="kubectl_failed") from None


def denials(errors: str) -> dict[str, str]:
    """Rights that are missing, as sentences, by the kind of object."""
    found = {}
    for line in errors.splitlines():
        if "Forbidden" in line and (match := _FORBIDDEN.search(line)):
            where = f" in namespace {match['where']}" if match["where"] else ""
            found[match["what"]] = f"you may not {match['verb']} {match['what']}{where}"
    return found


def missing_permission(rights: Mapping[str, str]) -> CommandError:
    text = f"{'; '.join(rights.values())}: docs/kubectl.md has the Role that permits it"
    return CommandError(text, reason="forbidden")


def told(done: KubectlResult) -> CommandError | None:
    """The error of an `oarlock` command in a pod: its last line is JSON, before kubectl's own."""
    for line in done.errors.splitlines():
        if line.startswith("{"):
            try:
                problem = json.loads(line)
                detail = str(problem["detail"])
            except (ValueError, KeyError, TypeError):
                continue
            code = done.code if done.code in (FAILED, USAGE, UNKNOWN) else UNKNOWN
            return CommandError(detail, code, reason=str(problem.get("code", "failed")), problem=problem)
    return None


def kubectl_error(done: KubectlResult, code: int = FAILED) -> CommandError:
    """Why kubectl failed, in one sentence, and what helps. `code`: unless it certainly did nothing."""
    if rights := denials(done.errors):
        return missing_permission(rights)
    lines = [line for line in done.errors.splitlines() if line.strip() and not re.match(r"[EWI]\d{4} ", line)]
    said = re.sub(r"^(error|Error from server)(: | \((\w+)\): )", "", lines[-1]) if lines else "it says no more"
    if unknown := re.search(r'have a resource type "([^"]+)"', said):
        text = (
            f"this Kubernetes knows no {unknown[1]}: install the operator, or upgrade it, or choose another --context"
        )
        return CommandError(text, reason="not_installed")
    nothing = "(NotFound)" in done.errors or "unable to upgrade connection" in done.errors
    return CommandError(f"kubectl: {said}", FAILED if nothing else code, reason="kubectl_failed")
