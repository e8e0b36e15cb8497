"""Reads the state of a RaftCluster with a small number of concurrent kubectl calls.

It reads the Kubernetes objects first. It then queries one member, which collects the status of all the others. Finally,
it directly queries each member that the first member could not reach.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import datetime
from typing import Any

from pydantic import ValidationError

from oarlock.cli.output import USAGE, CommandError
from oarlock.wire.admin_models import StatusResponse
from oarlock_kubectl.doctor.backup_and_user_checks import list_orphans
from oarlock_kubectl.doctor.remedies import suggest_pod_deletion
from oarlock_kubectl.kubectl import CLUSTERS, EXEC_SECONDS, FoundObjects, Kubectl, missing_permission
from oarlock_kubectl.member_commands import TOKEN_FILE, own_url
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, OutsideNamespace, explain_pod_absence, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.security import effective_spec
from oarlock_operator.state.timing import timing_of_pod

DEPENDENTS = (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL, names.USER_PLURAL)
OPERATOR = "app.kubernetes.io/name=oarlock-operator"
FIRST_QUERY_SECONDS = 4.0  # If the first member takes longer, the others are queried without waiting for it.
DOCTOR_EXEC_SECONDS = 10.0  # After this time, `doctor` relies on the conditions that the operator has published.


def observe_cluster(kubectl: Kubectl, name: str | None, *, with_surroundings: bool = False) -> ObservedCluster:
    """Reads the named cluster, or the only cluster in the namespace. Raises CommandError.

    If `with_surroundings` is True, also reads the additional objects that `kubectl raft doctor` needs.
    """
    label = f"{names.CLUSTER_LABEL}={name}" if name else names.CLUSTER_LABEL
    calls: list[Callable[[], Any]] = [
        lambda: kubectl.get(CLUSTERS, *([name] if name else []), "--show-managed-fields"),
        lambda: kubectl.get("pods,persistentvolumeclaims", "-l", label),
        lambda: kubectl.get("poddisruptionbudgets.policy,leases.coordination.k8s.io"),
        kubectl.now,
    ]
    if with_surroundings:
        calls += [lambda: read_surroundings(kubectl), lambda: _read_dependents(kubectl, DEPENDENTS)]
    clusters, children, shared, now, *rest = run_concurrently(calls)
    dependents: FoundObjects = rest[1] if rest else FoundObjects(())
    cluster = choose_cluster(clusters, name, list_orphans(dependents.items), _list_leftovers(children.items, now))
    objects, denied = (*children.items, *shared.items), {**children.denied, **shared.denied}
    outside = OutsideNamespace()
    if rest:
        outside, more = rest[0]
        others = set(effective_spec(cluster).get("auth", {}).get("userNamespaces", ())) - {
            cluster["metadata"]["namespace"]
        }
        elsewhere = [_read_dependents(kubectl, [names.USER_PLURAL], "-n", namespace) for namespace in sorted(others)]
        dependents = _merge_objects([dependents, *elsewhere])
        denied = {**more, **dependents.denied, **denied}
    name = cluster["metadata"]["name"]
    pods = _select_children(objects, "Pod", name)
    statuses, silent = query_members(kubectl, pods, DOCTOR_EXEC_SECONDS if with_surroundings else EXEC_SECONDS)
    if not statuses and any(why.reason == "forbidden" for why in silent.values()):
        denied[EXEC] = "you may not run commands in pods (kubectl exec), so no member was queried"
    leases = [item for item in objects if item["kind"] == "Lease" and item["metadata"]["name"] == names.lease(name)]
    return ObservedCluster(
        cluster=cluster,
        now=now,
        pods=pods,
        claims=_select_children(objects, "PersistentVolumeClaim", name),
        budgets=tuple(item for item in objects if item["kind"] == "PodDisruptionBudget"),
        lease=leases[0] if leases else None,
        statuses=statuses,
        query_errors={pod: str(why) for pod, why in silent.items()},
        denied=denied,
        surroundings=outside,
        dependents=dependents.items,
    )


def _read_dependents(kubectl: Kubectl, plurals: Sequence[str], *options: str) -> FoundObjects:
    """Reads the objects of several custom resources, with a single kubectl call if possible.

    If the CRD of a kind is not installed, that kind is treated as having no objects.
    """
    try:
        return kubectl.get(",".join(f"{plural}.{names.GROUP}" for plural in plurals), *options)
    except CommandError as error:
        if error.reason != "not_installed":
            raise
    return _merge_objects([_read_dependents(kubectl, [plural], *options) for plural in plurals if len(plurals) > 1])


def _merge_objects(results: Sequence[FoundObjects]) -> FoundObjects:
    denied = {what: why for objects in results for what, why in objects.denied.items()}
    return FoundObjects(tuple(item for objects in results for item in objects.items), denied)


def find_cluster(kubectl: Kubectl, name: str | None) -> ReadOnlyManifest:
    """Returns the named RaftCluster, or the only one in the namespace, without related objects. Raises CommandError."""
    return choose_cluster(kubectl.get(CLUSTERS, *([name] if name else [])), name)


def _list_leftovers(children: Iterable[ReadOnlyManifest], now: datetime) -> list[str]:
    deletions = {
        item["metadata"]["name"]: suggest_pod_deletion(item, now) for item in children if item["kind"] == "Pod"
    }
    return [f"Pod {pod} cannot terminate. {deletion.sentence}" for pod, deletion in deletions.items() if deletion]


def choose_cluster(
    objects: FoundObjects, name: str | None, orphans: Sequence[str] = (), leftovers: Sequence[str] = ()
) -> ReadOnlyManifest:
    """Returns the only RaftCluster that was found, or raises CommandError.

    `orphans` are objects that refer to a missing RaftCluster, and `leftovers` describe the Pods of a deleted cluster
    that cannot terminate. The error lists both if no RaftCluster was found.
    """
    if objects.denied:
        raise missing_permission(objects.denied)
    if not objects.items:
        which = f"no RaftCluster {name}" if name else "no RaftCluster"
        text = (
            f"there is {which} in this namespace: choose a different namespace with -n, or list all RaftClusters with "
            "kubectl get raft -A"
        )
        if orphans:
            text += f". These objects refer to a RaftCluster that does not exist: {', '.join(orphans)}"
        if leftovers:
            text += f". {' '.join(leftovers)}"
        raise CommandError(text, reason="not_found")
    if len(objects.items) > 1:
        several = ", ".join(sorted(item["metadata"]["name"] for item in objects.items))
        raise CommandError(
            f"there are several RaftClusters in this namespace, so specify one of them: {several}", USAGE
        )
    return objects.items[0]


def read_surroundings(kubectl: Kubectl) -> tuple[OutsideNamespace, dict[str, str]]:
    """Reads the operator's Deployment and Pods, the RaftCluster CRD, the Nodes and the Nodes' Leases.

    Also returns the permissions that the user lacks, keyed by the field of `OutsideNamespace` that could not be filled.
    """
    operators, definitions, nodes, heartbeats = run_concurrently(
        [
            lambda: kubectl.get("deployments.apps,pods", "-A", "-l", OPERATOR),
            lambda: kubectl.get("customresourcedefinitions.apiextensions.k8s.io", CLUSTERS),
            lambda: kubectl.get("nodes"),
            lambda: kubectl.get("leases.coordination.k8s.io", "-n", "kube-node-lease"),
        ]
    )
    denied = {
        what: "; ".join(objects.denied.values())
        for what, objects in {
            "operators": operators,
            "definition": definitions,
            "nodes": nodes,
            "heartbeats": heartbeats,
        }.items()
        if objects.denied
    }
    definition = definitions.items[0] if definitions.items else None
    return OutsideNamespace(operators.items, definition, nodes.items, heartbeats.items), denied


def query_members(
    kubectl: Kubectl, pods: Iterable[ReadOnlyManifest], seconds: float
) -> tuple[dict[str, StatusResponse], dict[str, CommandError]]:
    """Returns the status of each member, and an error for each running Pod that returned no status.

    Both results are keyed by Pod name. `seconds` is the timeout of each `kubectl exec`.
    """
    running = {
        pod["metadata"]["name"]: pod for pod in sorted(pods, key=is_ready, reverse=True) if not explain_pod_absence(pod)
    }
    statuses: dict[str, StatusResponse] = {}
    silent: dict[str, CommandError] = {}
    with ThreadPoolExecutor(max(1, len(running))) as threads:
        queries = {}
        for name, pod in running.items():
            if name in statuses:
                continue
            query = queries[name] = threads.submit(_query_status, kubectl, pod, seconds)
            if len(queries) == 1 and wait([query], FIRST_QUERY_SECONDS + kubectl.extra_seconds).done:
                if not isinstance(result := query.result(), CommandError):
                    statuses = result
                elif result.reason == "forbidden":
                    break  # The permission is missing for the other Pods too.
    for name, query in queries.items():
        if isinstance(result := query.result(), CommandError):
            silent[name] = result
        else:
            statuses = {**result, **statuses}
    return statuses, {name: why for name, why in silent.items() if name not in statuses}


def _query_status(kubectl: Kubectl, pod: ReadOnlyManifest, seconds: float) -> dict[str, StatusResponse] | CommandError:
    name, read_seconds = pod["metadata"]["name"], timing_of_pod(pod).read_seconds
    timeout = f"--timeout={read_seconds - 1:g}"  # for each member that does not respond
    arguments = "member", "status", TOKEN_FILE, timeout, f"--peer={own_url(pod)}"
    try:
        return parse_statuses(kubectl.member(name, *arguments, seconds=max(seconds, 2 * read_seconds)))
    except CommandError as e:
        return e


def parse_statuses(output: Any) -> dict[str, StatusResponse]:
    """Parses the output of `oarlock member status` into statuses keyed by Pod name. Raises CommandError."""
    try:
        statuses = [
            StatusResponse.model_validate_json(json.dumps(raw_status))
            for raw_status in dict(output).values()
            if raw_status is not None
        ]
    except (ValidationError, ValueError, TypeError) as e:
        raise CommandError(f"the status that a member returned cannot be parsed: {e}") from None
    return {names.member_name(status.node_id): status for status in statuses}


def run_concurrently[Result](calls: Sequence[Callable[[], Result]]) -> list[Result]:
    """Runs the calls concurrently and returns their results in order.

    If several calls fail, raises the exception of the earliest call in the list.
    """
    with ThreadPoolExecutor(max(1, len(calls))) as threads:
        return [future.result() for future in [threads.submit(call) for call in calls]]


def _select_children(objects: Iterable[Mapping[str, Any]], kind: str, cluster: str) -> tuple[ReadOnlyManifest, ...]:
    of_kind = [item for item in objects if item["kind"] == kind]
    of_cluster = [
        item for item in of_kind if (item["metadata"].get("labels") or {}).get(names.CLUSTER_LABEL) == cluster
    ]
    return tuple(sorted(of_cluster, key=lambda item: str(item["metadata"]["name"])))
