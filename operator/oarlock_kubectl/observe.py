"""Reads the state of a RaftCluster with a small number of concurrent kubectl calls.

It reads the Kubernetes objects first. It then queries one member, which collects the status of all the others. Finally,
it directly queries each member that the first member could not reach.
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
from oarlock_kubectl.kubectl import CLUSTERS, FoundObjects, Kubectl, missing_permission
from oarlock_kubectl.member_commands import TOKEN_FILE, own_url
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, OutsideNamespace, is_ready, why_absent
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.state.timing import timing_of_pod

Told = TypeVar("Told")

DEPENDENTS = (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL, names.USER_PLURAL)
OPERATOR = "app.kubernetes.io/name=oarlock-operator"


def read(kubectl: Kubectl, name: str | None, *, around: bool = False) -> ObservedCluster:
    """Reads the named cluster, or the only cluster in the namespace. Raises CommandError.

    If `around` is True, also reads the additional objects that `kubectl raft doctor` needs.
    """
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
        denied[EXEC] = "you may not run commands in pods (kubectl exec), so no member was queried"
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
    """Reads the objects of several custom resources, with a single kubectl call if possible.

    If the CRD of a kind is not installed, that kind is treated as having no objects.
    """
    try:
        return kubectl.get(",".join(f"{plural}.{names.GROUP}" for plural in plurals), *options)
    except CommandError as error:
        if error.reason != "not_installed":
            raise
    return _joined([_dependents(kubectl, [plural], *options) for plural in plurals if len(plurals) > 1])


def _joined(found: Sequence[FoundObjects]) -> FoundObjects:
    denied = {what: why for one in found for what, why in one.denied.items()}
    return FoundObjects(tuple(item for one in found for item in one.items), denied)


def find(kubectl: Kubectl, name: str | None) -> ReadOnlyManifest:
    """Returns the named RaftCluster, or the only one in the namespace, without related objects. Raises CommandError."""
    return chosen(kubectl.get(CLUSTERS, *([name] if name else [])), name)


def chosen(found: FoundObjects, name: str | None, orphans: Sequence[str] = ()) -> ReadOnlyManifest:
    """Returns the only RaftCluster that was found, or raises CommandError.

    `orphans` are objects that refer to a missing RaftCluster. The error lists them if no RaftCluster was found.
    """
    if found.denied:
        raise missing_permission(found.denied)
    if not found.items:
        which = f"no RaftCluster {name}" if name else "no RaftCluster"
        text = (
            f"there is {which} in this namespace: choose a different namespace with -n, or list all RaftClusters with "
            "kubectl get raft -A"
        )
        if orphans:
            text += f". These objects refer to a RaftCluster that does not exist: {', '.join(orphans)}"
        raise CommandError(text, reason="not_found")
    if len(found.items) > 1:
        several = ", ".join(sorted(one["metadata"]["name"] for one in found.items))
        raise CommandError(
            f"there are several RaftClusters in this namespace, so specify one of them: {several}", USAGE
        )
    return found.items[0]


def read_around(kubectl: Kubectl) -> tuple[OutsideNamespace, dict[str, str]]:
    """Reads the operator's Deployment and Pods, the RaftCluster CRD, the Nodes and the Nodes' Leases.

    Also returns the permissions that the user lacks, keyed by the field of `OutsideNamespace` that could not be filled.
    """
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


def ask(
    kubectl: Kubectl, pods: Iterable[ReadOnlyManifest]
) -> tuple[dict[str, StatusResponse], dict[str, CommandError]]:
    """Returns the status of each member, and an error for each running Pod that returned no status.

    Both results are keyed by Pod name.
    """
    running = {one["metadata"]["name"]: one for one in sorted(pods, key=is_ready, reverse=True) if not why_absent(one)}
    answers: dict[str, StatusResponse] = {}
    silent: dict[str, CommandError] = {}
    first = next(iter(running), None)
    rounds = [[first], [one for one in running if one != first]] if first else []
    for pods_of_round in rounds:
        missing = [one for one in pods_of_round if one not in answers]
        if any(why.reason == "forbidden" for why in silent.values()):
            break  # The permission is missing for the other Pods too.
        for name, told in zip(missing, together([_question(kubectl, running[one]) for one in missing]), strict=True):
            if isinstance(told, CommandError):
                silent[name] = told
            else:
                answers = {**told, **answers}
    return answers, {name: why for name, why in silent.items() if name not in answers}


def _question(kubectl: Kubectl, pod: ReadOnlyManifest) -> Callable[[], dict[str, StatusResponse] | CommandError]:
    def question() -> dict[str, StatusResponse] | CommandError:
        name = pod["metadata"]["name"]
        timeout = f"--timeout={timing_of_pod(pod).read_seconds - 1:g}"  # for each member that does not respond
        try:
            return understood(kubectl.member(name, "member", "status", TOKEN_FILE, timeout, f"--peer={own_url(pod)}"))
        except CommandError as e:
            return e

    return question


def understood(told: Any) -> dict[str, StatusResponse]:
    """Parses the output of `oarlock member status` into statuses keyed by Pod name. Raises CommandError."""
    try:
        answers = [
            StatusResponse.model_validate_json(json.dumps(one)) for one in dict(told).values() if one is not None
        ]
    except (ValidationError, ValueError, TypeError) as e:
        raise CommandError(f"the status that a member returned cannot be parsed: {e}") from None
    return {names.member_name(one.node_id): one for one in answers}


def together(questions: Sequence[Callable[[], Told]]) -> list[Told]:
    """Runs the calls concurrently and returns their results in order.

    If several calls fail, raises the exception of the earliest call in the list.
    """
    with ThreadPoolExecutor(max(1, len(questions))) as threads:
        return [one.result() for one in [threads.submit(question) for question in questions]]


def _of(found: Iterable[Mapping[str, Any]], kind: str, cluster: str) -> tuple[ReadOnlyManifest, ...]:
    ours = [one for one in found if one["kind"] == kind]
    mine = [one for one in ours if (one["metadata"].get("labels") or {}).get(names.CLUSTER_LABEL) == cluster]
    return tuple(sorted(mine, key=lambda one: str(one["metadata"]["name"])))
