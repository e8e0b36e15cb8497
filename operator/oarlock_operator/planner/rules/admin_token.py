"""Reports a missing cluster token, and rotates the token without interrupting the cluster.

A rotation changes the keys of the admin Secret in three steps:

1. The new token is added as `next`, and the members start to accept it.
2. The new token becomes `token` and the old token becomes `previous`. The members start to send the new token.
3. The old token is removed.

Kubernetes takes up to two minutes to update the token files in a Pod. The member then reloads the files and reports the
`token_id` of each token. Each step waits until every Pod has completed the previous step. This includes the Pods that
have not joined the cluster yet, but not those that `diagnosis/rotation.py` skips.
"""

from collections.abc import Callable, Sequence

from oarlock.cluster.token import token_id

from ... import names
from ...diagnosis.diagnose import Diagnosis
from ...diagnosis.rotation import SKIPPED_WHEN_SILENT, can_skip, is_unresponsive
from ...resources.admin_secret import NEXT, PREVIOUS, TOKEN, is_copy_current, request_of, tokens_in
from ...resources.common import is_owned
from ...state.observed import MemberObservation, ObservedState
from ..actions import Decision, Wait, WriteTokens

REQUEST_LENGTH = 128


def wait_for_token(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns a `Wait` with `blocked=True` if Pods are running but the operator has no cluster token."""
    running = [pod.name for pod in world.pods if pod.started]
    if world.token or not running:
        return None
    name, where = names.admin_secret(world.cluster.name), f"-n {world.cluster.namespace}"
    gone = f"Secret/{name}" not in world.children
    what = (
        f"Secret {name} and its copy are both missing."
        if gone
        else f"Secret {name} has no usable `token` key. Delete that Secret first."
    )
    return Wait(
        "AdminTokenMissing",
        f"{what} The members keep running and still have the token in a file. To recreate the Secret, run: "
        f'kubectl create secret generic {name} {where} --from-literal=token="$(kubectl exec {where} {running[0]} -- '
        'cat /etc/oarlock/token/token)"',
        blocked=True,
    )


def rotate_token(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the next step of a token rotation. A new rotation starts only after the current one has finished."""
    live = world.children.get(f"Secret/{names.admin_secret(world.cluster.name)}")
    if live is None or not is_owned(live, world.cluster):
        return None
    tokens, request = tokens_in(live), request_of(live)
    if TOKEN not in tokens:
        return None
    now = tokens[TOKEN]
    requested_rotation = world.cluster.annotations.get(names.ROTATE_ANNOTATION, "")[:REQUEST_LENGTH]
    if (len(tokens) > 1 or requested_rotation not in ("", request)) and not is_copy_current(world, live):
        if lagging := _list_pods_without_token(world, lambda token_ids: True):
            return _wait("must respond before the copy of the admin Secret is updated", lagging)
        return _wait("the copy of the admin Secret must be updated first")
    if PREVIOUS in tokens:
        if lagging := _list_pods_without_token(world, lambda token_ids: token_ids[:1] == [token_id(now)]):
            return _wait("must start sending the new token before the old token is removed", lagging)
        return WriteTokens(
            live, {TOKEN: now}, requested_rotation, "every member sends the new token, so the old token is removed"
        )
    if NEXT in tokens:
        next_token = tokens[NEXT]
        if lagging := _list_pods_without_token(world, lambda token_ids: token_id(next_token) in token_ids):
            return _wait("must accept the new token before any member sends it", lagging)
        both = {TOKEN: next_token, PREVIOUS: now}
        return WriteTokens(live, both, request, "every member accepts the new token, so it becomes the active token")
    if requested_rotation in ("", request):
        return None
    return WriteTokens(
        live, {TOKEN: now, NEXT: ""}, request, f"a new cluster token was requested ({requested_rotation})"
    )


def _list_pods_without_token(world: ObservedState, has_tokens: Callable[[list[str]], bool]) -> list[MemberObservation]:
    """`has_tokens` takes a member's token IDs, and returns True if they are as expected."""
    awaited = [seen for seen in world.observations if not can_skip(world, seen)]
    return [seen for seen in awaited if seen.status is None or not has_tokens(seen.status.tokens)]


def _wait(why: str, lagging: Sequence[MemberObservation] = ()) -> Wait:
    pods = ", ".join(seen.pod.name if seen.status else f"{seen.pod.name} ({seen.why})" for seen in lagging)
    silent = frozenset(seen.pod.ordinal for seen in lagging if is_unresponsive(seen))
    delay = SKIPPED_WHEN_SILENT if silent else "Kubernetes normally updates a Pod's files within two minutes."
    return Wait(
        "RotatingToken", f"The cluster token is being rotated: {f'{pods} {why}'.strip()}. {delay}", ordinals=silent
    )
