"""Finds the `OARLOCK_*` environment variables that no part of Oarlock reads, and that are thus probably misspelled.

Such a variable never prevents the start, because a newer operator may set it. This module sees no values.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from difflib import get_close_matches

PREFIX = "OARLOCK_"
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
_SERVICE_SUFFIX = r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)?)"


def unknown_variables(names: Collection[str], settings: Collection[str]) -> tuple[tuple[str, str], ...]:
    """Returns each unknown name with the nearest valid name. `settings` has the variables of `oarlock serve`."""
    ours = [name for name in names if name.upper().startswith(PREFIX)]
    # Kubernetes sets several variables for each Service. Without such a Service, OARLOCK_PEER_PORT is a mistake.
    services = [name.removesuffix("_SERVICE_HOST") for name in ours if name.endswith("_SERVICE_HOST")]
    unknown = sorted(_shown(name) for name in ours if name not in settings and not _has_other_use(name, services))
    return tuple((name, _nearest(name, settings)) for name in unknown[:MAX_REPORTED])


def _has_other_use(name: str, services: Collection[str]) -> bool:
    short = name.removeprefix(PREFIX)
    if short in _OF_COMMANDS or _OF_OPERATOR.fullmatch(short) or _OF_TOOLS.fullmatch(short):
        return True
    return any(name.startswith(service) and re.fullmatch(_SERVICE_SUFFIX, name[len(service) :]) for service in services)


def _shown(name: str) -> str:
    """Cuts the name at its first unusual character, because a line such as `NAME: secret=` puts the value there."""
    return re.sub(r"[^\w-].*", "...", name[:100], flags=re.ASCII | re.DOTALL)


def _nearest(name: str, settings: Collection[str]) -> str:
    """Prefers a similar setting of the member, so that TLS_CERT_FILE leads to TLS_CERT instead of CERT_FILE."""
    short, own = name.upper().removeprefix(PREFIX), [setting.removeprefix(PREFIX) for setting in settings]
    (nearest,) = get_close_matches(short, own, 1, 0.7) or get_close_matches(short, [*own, *_OF_COMMANDS], 1, 0)
    return PREFIX + nearest
