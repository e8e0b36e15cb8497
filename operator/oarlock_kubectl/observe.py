"""Reads what there is of a RaftCluster: few calls of kubectl, side by side.

First the objects; then one member, which asks all the others; then, alone, each that it has not reached.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from pydantic import ValidationError

from oarlock.cli.output import USAGE, CommandError
from oarlock.wire.admin_models import StatusResponse
from oarlock_kubectl.doctor.backup_and_user_checks import without_cluster
from oarlock_kubectl.kubectl import CLUSTERS, FoundObjects, Kubectl, Manifest, missing_permission
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, OutsideNamespace, is_ready, why_absent
from oarlock_operator import names
from oarlock_operator.state.tls_stage import of_template

Told = TypeVar("Told")

TOKEN_FILE = "--token-file=/etc/oarlock/token/token"
PATIENCE = "--timeout=2"  # for each member that does not answer
DEPENDENTS = (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL, names.USER_PLURAL)
OPERATOR = "app.kubernetes.io/name=oarlock-operator"


def read(kubectl: Kubectl, name: str | None, *, around: bool = False) -> ObservedCluster:
    """The cluster of this name, or the only one of the namespace. Raises CommandError."""
    label = f"{names.CLUSTER_LABEL}={name}" if name else names.CLUSTER_LABEL
    questions: list[Callable[[], Any]] = [
        lambda: kubectl.get(CLUSTERS, *([name] if name else []), "--show-managed-fields"),
        lambda: kubectl.get("pods,persistentvolumeclaims", "-l", label),
        lambda: kubectl.get("poddisruptionbudgets.policy,leases.coordination.k8s.io"),
        kubectl.now,
    ]
    if around:
        questions += [lambda: read_around(kubectl), lambda: _dependents(kubectl, DEPENDENTS)]
    clusters, children, shared, now, *rest = together(questions)
    dependents: FoundObjects = rest[1] if rest else FoundObjects(())
    cluster = chosen(clusters, name, without_cluster(dependents.items))
    found, denied = (*children.items, *shared.items), {**children.denied, **shared.denied}
    outside = OutsideNamespace()
    if rest:
        outside, more = rest[0]
        others = set((cluster["spec"].get("auth") or {}).get("userNamespaces") or ()) - {
            cluster["metadata"]["namespace"]
        }
        elsewhere = [_dependents(kubectl, [names.USER_PLURAL], "-n", one) for one in sorted(others)]
        dependents = _joined([dependents, *elsewhere])
        denied = {**more, **dependents.denied, **denied}
    name = cluster["metadata"]["name"]
    pods = _of(found, "Pod", name)
    answers, silent = ask(kubectl, pods)
    if not answers and any(why.reason == "forbidden" for why in silent.values()):
        denied[EXEC] = "you may not run commands in pods, so no member was asked"
    leases = [one for one in found if one["kind"] == "Lease" and one["metadata"]["name"] == names.lease(name)]
    return ObservedCluster(
        cluster=cluster,
        now=now,
        pods=pods,
        claims=_of(found, "PersistentVolumeClaim", name),
        budgets=tuple(one for one in found if one["kind"] == "PodDisruptionBudget"),
        lease=leases[0] if leases else None,
        statuses=answers,
        silent={pod: str(why) for pod, why in silent.items()},
        denied=denied,
        around=outside,
        dependents=dependents.items,
    )


def _dependents(kubectl: Kubectl, plurals: Sequence[str], *options: str) -> FoundObjects:
    """Reads several kinds in one call if it can. A kind whose definition is not installed has no objects."""
    try:
        return kubectl.get(",".join(f"{plural}.{names.GROUP}" for plural in plurals), *options)
    except CommandError as error:
        if error.reason != "not_installed":
            raise
    return _joined([_dependents(kubectl, [plural], *options) for plural in plurals if len(plurals) > 1])


def _joined(found: Sequence[FoundObjects]) -> FoundObjects:
    denied = {what: why for one in found for what, why in one.denied.items()}
    return FoundObjects(tuple(item for one in found for item in one.items), denied)


def find(kubectl: Kubectl, name: str | None) -> Manifest:
    """The RaftCluster alone, of this name, or the only one of the namespace. Raises CommandError."""
    return chosen(kubectl.get(CLUSTERS, *([name] if name else [])), name)


def chosen(found: FoundObjects, name: str | None, orphans: Sequence[str] = ()) -> Manifest:
    """Raises CommandError unless there is exactly one. `orphans` are objects that name a missing cluster."""
    if found.denied:
        raise missing_permission(found.denied)
    if not found.items:
        which = f"no RaftCluster {name}" if name else "no RaftCluster"
        text = f"there is {which} in this namespace: choose another with -n; kubectl get raft -A lists them all"
        if orphans:
            text += f". These objects name a RaftCluster that does not exist: {', '.join(orphans)}"
        raise CommandError(text, reason="not_found")
    if len(found.items) > 1:
        several = ", ".join(sorted(one["metadata"]["name"] for one in found.items))
        raise CommandError(f"there are several clusters in this namespace, name one of them: {several}", USAGE)
    return found.items[0]


def read_around(kubectl: Kubectl) -> tuple[OutsideNamespace, dict[str, str]]:
    """Also what was denied, by what it would have told."""
    operators, definitions, nodes, heartbeats = together(
        [
            lambda: kubectl.get("deployments.apps,pods", "-A", "-l", OPERATOR),
            lambda: kubectl.get("customresourcedefinitions.apiextensions.k8s.io", CLUSTERS),
            lambda: kubectl.get("nodes"),
            lambda: kubectl.get("leases.coordination.k8s.io", "-n", "kube-node-lease"),
        ]
    )
    denied = {
        what: "; ".join(found.denied.values())
        for what, found in {
            "operators": operators,
            "definition": definitions,
            "nodes": nodes,
            "heartbeats": heartbeats,
        }.items()
        if found.denied
    }
    definition = definitions.items[0] if definitions.items else None
    return OutsideNamespace(operators.items, definition, nodes.items, heartbeats.items), denied


def ask(kubectl: Kubectl, pods: Iterable[Manifest]) -> tuple[dict[str, StatusResponse], dict[str, CommandError]]:
    """What each member says, by pod; and why those say nothing whose pods run."""
    running = {one["metadata"]["name"]: one for one in sorted(pods, key=is_ready, reverse=True) if not why_absent(one)}
    answers: dict[str, StatusResponse] = {}
    silent: dict[str, CommandError] = {}
    first = next(iter(running), None)
    rounds = [[first], [one for one in running if one != first]] if first else []
    for pods_of_round in rounds:
        missing = [one for one in pods_of_round if one not in answers]
        if any(why.reason == "forbidden" for why in silent.values()):
            break  # for all of them
        for name, told in zip(missing, together([_question(kubectl, running[one]) for one in missing]), strict=True):
            if isinstance(told, CommandError):
                silent[name] = told
            else:
                answers = {**told, **answers}
    return answers, {name: why for name, why in silent.items() if name not in answers}


def _question(kubectl: Kubectl, pod: Manifest) -> Callable[[], dict[str, StatusResponse] | CommandError]:
    def question() -> dict[str, StatusResponse] | CommandError:
        name = pod["metadata"]["name"]
        try:
            return understood(kubectl.member(name, "member", "status", TOKEN_FILE, PATIENCE, f"--peer={own_url(pod)}"))
        except CommandError as e:
            return e

    return question


def understood(told: Any) -> dict[str, StatusResponse]:
    """By pod: a member is called after it. Raises CommandError."""
    try:
        answers = [
            StatusResponse.model_validate_json(json.dumps(one)) for one in dict(told).values() if one is not None
        ]
    except (ValidationError, ValueError, TypeError) as e:
        raise CommandError(f"a member's status is not understood: {e}") from None
    return {names.member_name(one.node_id): one for one in answers}


def own_url(pod: Manifest) -> str:
    """Its peer port, as seen in the pod. Its certificate may not be for 127.0.0.1."""
    name, meta = pod["metadata"]["name"], pod["metadata"]
    cluster = meta["labels"][names.CLUSTER_LABEL]
    scheme = of_template(dict(pod)).scheme
    return names.peer_url(cluster, meta["namespace"], name, scheme) if scheme == "https" else "http://127.0.0.1:2380"


def together(questions: Sequence[Callable[[], Told]]) -> list[Told]:
    """The answers, in order. Raises what the first of them raised."""
    with ThreadPoolExecutor(max(1, len(questions))) as threads:
        return [one.result() for one in [threads.submit(question) for question in questions]]


def _of(found: Iterable[Mapping[str, Any]], kind: str, cluster: str) -> tuple[Manifest, ...]:
    ours = [one for one in found if one["kind"] == kind]
    mine = [one for one in ours if (one["metadata"].get("labels") or {}).get(names.CLUSTER_LABEL) == cluster]
    return tuple(sorted(mine, key=lambda one: str(one["metadata"]["name"])))
