"""Plans the rotation of a RaftUser's token, during which the old and the new token are both valid. This module is pure.

The kubelet can take over a minute to update a mounted Secret, so the old token stays valid for `OVERLAP`. The members
know one token per name, so a user's tokens alternate between two names. The Secret's annotations record the last
request and the end of the overlap. Deleting the Secret therefore revokes both tokens immediately.
"""

from datetime import UTC, datetime, timedelta

from .. import names
from ..api.base import Manifest
from ..resources.client_secrets import read_rotation, token_in
from ..state.pod_status import parse_timestamp
from ..state.users import RotateToken, User

OVERLAP = timedelta(minutes=5)


def list_valid_names(user: User, live: Manifest | None, now: float) -> tuple[str, ...]:
    """Returns the name of the token that the Secret has or will get, followed by that of a still valid old token."""
    current = token_in(live, user).rpartition(".")[0]
    if not current:
        return (user.token_name,)
    return (current, _find_other_name(user, current)) if now < _read_end_of_overlap(live) else (current,)


def plan_rotation(user: User, live: Manifest | None, now: float) -> RotateToken | None:
    """Returns the requested rotation. It waits for the end of an earlier overlap, because it needs the other name."""
    current, *previous = list_valid_names(user, live, now)
    if live is None or previous or user.rotation_request in ("", read_rotation(live).get(names.ROTATE_ANNOTATION)):
        return None
    until = (datetime.fromtimestamp(now, UTC) + OVERLAP).strftime("%Y-%m-%dT%H:%M:%SZ")
    record = {names.ROTATE_ANNOTATION: user.rotation_request, names.OVERLAP_ANNOTATION: until}
    return RotateToken(user, live, _find_other_name(user, current), record)


def _read_end_of_overlap(live: Manifest | None) -> float:
    try:
        return parse_timestamp(read_rotation(live).get(names.OVERLAP_ANNOTATION))
    except ValueError:  # One user's edit of a Secret must not stop the reconcile of the cluster.
        return 0.0


def _find_other_name(user: User, name: str) -> str:
    return next(other for other in user.token_names if other != name)
