"""Finds the `OARLOCK_*` environment variables that no part of Oarlock reads, and that are thus probably misspelled.

Such a variable prevents the start of a member or an archiver, which would otherwise run without a protection or discard
history that its owner has asked for. A newer operator may set a variable that is unknown here, so a member in a Pod
only reports it, unless it concerns TLS or is almost the name of a setting. This module sees no values.
"""

import re
from collections.abc import Collection
from difflib import get_close_matches

from oarlock.base.misspelling import intended_setting
from oarlock.cli.output import USAGE, CommandError
from oarlock.cluster.remedies import is_negation

PREFIX = "OARLOCK_"
TLS_PREFIX = "OARLOCK_TLS_"
MAX_REPORTED = 20

# These names omit the prefix. They are listed here, and checked by a test, because importing every command would delay
# the member's start, and because the operator and the tools are not installed with the member.
_OF_COMMANDS = (
    *("ARCHIVE", "ARCHIVE_IDENTITY", "CA_FILE", "CERT_FILE", "CLIENT_TOKEN", "ENDPOINTS", "KEY_FILE", "TOKEN_FILE"),
    *("CREDENTIALS", "TOKEN_HELD"),
)
_OF_OPERATOR = re.compile("OPERATOR_.*|ARCHIVER_HOME|BACKUP|EPHEMERAL_BYTES|KUBERNETES_CA|POD_NAMESPACE|SCRATCH_BYTES")
_OF_TOOLS = re.compile(
    "TEST_.*|AUDIT|CACHE|DNS_SECONDS|DUMP|FLEET_SIZE|KUBE_STORE|LOADS|MUTATED|NODE_ARCHIVE|RECIPES_SECONDS|RENDER_SEEDS"
    "|REWRITE_GOLDEN|SUITE_SERVER"
)
_SERVICE_LINK = re.compile(r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)")


def check_variables(names: Collection[str], settings: Collection[str], *, is_pod: bool = False) -> None:
    """Raises CommandError if a member must not start. `settings` has the variables of `oarlock serve`."""
    intended = {_shown(name): _intended_setting(name, settings) for name in _unused(names, settings)}
    if mistakes := [f"{name} to {setting}" for name, setting in sorted(intended.items()) if setting]:
        raise CommandError(
            "the environment has a variable that is not a setting, and the member does not start because it may be"
            f" misspelled; remove it, or rename {', '.join(mistakes[:MAX_REPORTED])}",
            USAGE,
        )
    if not is_pod and (unknown := unknown_variables(names, settings)):
        hints = [
            f"{name} (the nearest valid name is {nearest}"
            f"{', which has the opposite meaning' if is_negation(name, nearest) else ''})"
            for name, nearest in unknown
        ]
        raise CommandError(
            f"the member does not start, because it would ignore an unknown variable; correct or remove"
            f" {', '.join(hints)}",
            USAGE,
        )


def check_archiver_variables(names: Collection[str], settings: Collection[str]) -> None:
    """Raises CommandError for an unknown variable. A member's `settings` are allowed, as in a shared file."""
    if unknown := [name for name, _ in unknown_variables(names, settings)]:
        raise CommandError(
            f"the archiver does not start, because it would ignore an unknown variable; remove {', '.join(unknown)},"
            " and give a setting such as --keep or --encrypt-to as an option",
            USAGE,
        )


def unknown_variables(names: Collection[str], settings: Collection[str]) -> tuple[tuple[str, str], ...]:
    """Returns each unknown name with the nearest valid name. `settings` has the variables of `oarlock serve`."""
    unknown = sorted(_shown(name) for name in _unused(names, settings) if name.upper().startswith(PREFIX))
    return tuple((name, _nearest(name, settings)) for name in unknown[:MAX_REPORTED])


def _unused(names: Collection[str], settings: Collection[str]) -> list[str]:
    return [name for name in names if name not in settings and not _has_other_use(name, names)]


def _has_other_use(name: str, names: Collection[str]) -> bool:
    short = name.removeprefix(PREFIX)
    if short in _OF_COMMANDS or _OF_OPERATOR.fullmatch(short) or _OF_TOOLS.fullmatch(short):
        return True
    # Kubernetes sets several variables for each Service. Without such a Service, OARLOCK_PEER_PORT is a mistake.
    is_service_port = name.endswith("_PORT") and f"{name.removesuffix('_PORT')}_SERVICE_HOST" in names
    return is_service_port or _SERVICE_LINK.fullmatch(name) is not None


def _intended_setting(name: str, settings: Collection[str]) -> str | None:
    """Returns the setting that `name` must have been meant for, or None. The mistake may also be in the prefix."""
    if (setting := intended_setting(name, settings)) is None and (upper := name.upper()).startswith(TLS_PREFIX):
        return get_close_matches(upper, [setting for setting in settings if setting.startswith(TLS_PREFIX)], 1, 0)[0]
    return setting


def _shown(name: str) -> str:
    """Cuts the name at its first unusual character, because a line such as `NAME: secret=` puts the value there."""
    return re.sub(r"[^\w-].*", "...", name[:100], flags=re.ASCII | re.DOTALL)


def _nearest(name: str, settings: Collection[str]) -> str:
    """Prefers a similar setting of the member, so that TLS_CERT_FILE leads to TLS_CERT instead of CERT_FILE."""
    short, own = name.upper().removeprefix(PREFIX), [setting.removeprefix(PREFIX) for setting in settings]
    (nearest,) = get_close_matches(short, own, 1, 0.7) or get_close_matches(short, [*own, *_OF_COMMANDS], 1, 0)
    return PREFIX + nearest
