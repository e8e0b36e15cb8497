"""Rules of the admin token: where it is gone, and how it is replaced while everybody goes on.

    asked for --> `next`: all accept it --> it is `token`, the old one `previous`: all send it --> the old one ends

A member reads its files again when Kubernetes has brought them up to date, which takes up to two minutes. It says by
`token_id` which tokens it has. Before each step every pod must, also those that are no members yet.
"""

from __future__ import annotations

from collections.abc import Callable

from oarlock.wire.token import token_id

from ... import names
from ...diagnosis.diagnose import Diagnosis
from ...resources.admin_secret import NEXT, PREVIOUS, TOKEN, copied, request_of, tokens_in
from ...resources.common import owned
from ...state.observed import MemberObservation, ObservedState
from ..actions import Decision, Wait, WriteTokens

REQUEST_LENGTH = 128


def tokenless(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Pods run, and nobody but they knows the token any more."""
    running = [pod.name for pod in world.pods if pod.started]
    if world.token or not running:
        return None
    name, where = names.admin_secret(world.cluster.name), f"-n {world.cluster.namespace}"
    gone = f"Secret/{name}" not in world.children
    what = f"Secret {name} is gone, and its copy too." if gone else f"Secret {name} has no usable `token`: delete it."
    return Wait(
        "AdminTokenMissing",
        f"{what} The members go on, and still have the token in a file. Make the Secret again: kubectl create secret "
        f'generic {name} {where} --from-literal=token="$(kubectl exec {where} {running[0]} -- '
        'cat /etc/oarlock/token/token)"',
        blocked=True,
    )


def rotate(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """The next step of replacing the token. What is under way is finished before another request begins."""
    live = world.children.get(f"Secret/{names.admin_secret(world.cluster.name)}")
    if live is None or not owned(live, world.cluster) or world.cluster.status.operation is not None:
        return None
    tokens, request = tokens_in(live), request_of(live)
    if TOKEN not in tokens:
        return None
    now = tokens[TOKEN]
    asked = world.cluster.annotations.get(names.ROTATE_ANNOTATION, "")[:REQUEST_LENGTH]
    if (len(tokens) > 1 or asked not in ("", request)) and not copied(world, live):
        return _wait("its copy must be written first")
    if PREVIOUS in tokens:
        if away := _without(world, lambda known: known[:1] == [token_id(now)]):
            return _wait(f"{away} must send the new token before the old one ends")
        return WriteTokens(live, {TOKEN: now}, asked, "every member sends the new admin token: the old one ends")
    if NEXT in tokens:
        coming = tokens[NEXT]
        if away := _without(world, lambda known: token_id(coming) in known):
            return _wait(f"{away} must accept the new token before it is sent")
        both = {TOKEN: coming, PREVIOUS: now}
        return WriteTokens(live, both, request, "every member accepts the new admin token: it is sent from now on")
    if asked in ("", request):
        return None
    return WriteTokens(live, {TOKEN: now, NEXT: ""}, request, f"a new admin token was asked for ({asked})")


def _without(world: ObservedState, has: Callable[[list[str]], bool]) -> str:
    """Pods whose member does not have what it must, with the reason; empty when all have."""
    away = [seen for seen in world.seen if seen.status is None or not has(seen.status.tokens)]
    return ", ".join(f"{seen.pod.name}{_why(seen)}" for seen in away)


def _why(seen: MemberObservation) -> str:
    if seen.status is None:
        return f" ({seen.why})"
    return "" if seen.status.tokens else f" (version {seen.status.version} reads its token only once: update its image)"


def _wait(why: str) -> Wait:
    return Wait("RotatingToken", f"The admin token is being replaced: {why}. This takes up to two minutes.")
