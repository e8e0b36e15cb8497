"""Checks whether an operator manages the cluster, and if not, why. Each check is pure and yields its findings."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from oarlock_kubectl.doctor.finding import Finding, raft
from oarlock_kubectl.observed_state import ObservedCluster, why_absent
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest

VERSION_LABEL = "app.kubernetes.io/version"
ONLY = "OARLOCK_OPERATOR_WATCH_NAMESPACE"
LONG = timedelta(hours=1)
_RUNBOOK = "docs/runbook.md#oarlockoperatorblind"


def absent(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports that the operator's Lease for this cluster is missing or has not been renewed.

    This means that the operator is not installed, is not running, or watches a different namespace.
    """
    if seen.managed:
        return
    since = f"since {seen.renewed:%Y-%m-%d %H:%M:%S} UTC" if seen.renewed else "yet"
    what = f"No operator has reconciled this cluster {since}, so it is not being repaired, scaled or updated."
    deployments = [one for one in seen.around.operators if one["kind"] == "Deployment"]
    if "operators" in seen.denied:
        look = "kubectl -n oarlock-system get deployments,pods"
        yield Finding(
            "NoOperator", what, f"The cause is unknown, because {seen.denied['operators']}.", (look,), _RUNBOOK
        )
        return
    if not deployments:
        install = "helm install oarlock charts/oarlock-operator -n oarlock-system --create-namespace"
        yield Finding("NoOperator", what, "The operator is not installed.", (install,), _RUNBOOK)
        return
    here = [one for one in deployments if _watches(one) in ("", seen.namespace)]
    if not here:
        others = ", ".join(sorted({_watches(one) for one in deployments}))
        mend = f"{_upgrade(deployments[0])} --set watchNamespace="
        why = f"The operator does not watch this cluster's namespace. It watches only {others}."
        yield Finding("OperatorElsewhere", what, why, (mend,), _RUNBOOK)
        return
    for one in here:
        where, name = one["metadata"]["namespace"], one["metadata"]["name"]
        if one["spec"].get("replicas", 1) == 0:
            mend, why = f"kubectl -n {where} scale deployment/{name} --replicas=1", f"{name} is scaled to 0."
        elif one.get("status", {}).get("readyReplicas"):
            mend = f"kubectl -n {where} logs deployment/{name} --since=10m"
            why = f"{name} is running, but does not reconcile this cluster. Check its log for the cause."
        else:
            pods = [
                pod for pod in seen.around.operators if pod["kind"] == "Pod" and pod["metadata"]["namespace"] == where
            ]
            mend = f"kubectl -n {where} describe pods -l app.kubernetes.io/name=oarlock-operator"
            why = f"{name} is not Ready: {'; '.join(filter(None, map(why_absent, pods))) or 'check its log'}."
        yield Finding("NoOperator", what, why, (mend,), _RUNBOOK)


def _watches(deployment: ReadOnlyManifest) -> str:
    """Returns the only namespace that this operator watches, or an empty string if it watches all namespaces."""
    for container in deployment["spec"]["template"]["spec"]["containers"]:
        for one in container.get("env") or ():
            if one["name"] == ONLY:
                return str(one.get("value", ""))
    return ""


def definition(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports a CRD that is older than the operator. Kubernetes drops any field that such a CRD does not define."""
    installed = _version(seen.around.definition)
    newest = max((one for one in seen.around.operators if one["kind"] == "Deployment"), key=_version, default=None)
    running = _version(newest)
    if newest is not None and installed and installed < running:
        old, new = (".".join(map(str, one)) for one in (installed, running))
        yield Finding(
            "DefinitionOutdated",
            f"The RaftCluster CRD has version {old}, but the operator has version {new}.",
            "Kubernetes drops any field that the older CRD does not define. This affects both the objects that you "
            "apply and the status that the operator writes.",
            (_upgrade(newest),),
            "docs/guides/helm.md#upgrade",
        )


def _upgrade(deployment: ReadOnlyManifest) -> str:
    meta = deployment["metadata"]
    release = (meta.get("labels") or {}).get("app.kubernetes.io/instance", "oarlock")
    return f"helm upgrade {release} charts/oarlock-operator -n {meta['namespace']} --reset-then-reuse-values"


def _version(one: ReadOnlyManifest | None) -> tuple[int, ...]:
    """Returns the version in the object's label, or an empty tuple if the label is missing or invalid."""
    told = ((one or {}).get("metadata", {}).get("labels") or {}).get(VERSION_LABEL, "")
    parts = told.split("-")[0].split(".")
    return tuple(map(int, parts)) if all(part.isdecimal() for part in parts) else ()


def paused(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports a cluster that has been paused for more than an hour.

    It is easy to forget to resume a cluster, and the operator does not repair a paused cluster.
    """
    since = _since(seen.cluster)
    if seen.paused and since is not None and seen.now - since > LONG:
        yield Finding(
            "PausedLong",
            f"The cluster has been paused since {since:%Y-%m-%d %H:%M} UTC.",
            "The operator does not change or repair the cluster until it is resumed.",
            (raft(seen, "resume"),),
            "docs/guides/manage-clusters.md#pause-the-operator",
        )


def _since(cluster: ReadOnlyManifest) -> datetime | None:
    """Estimates when the cluster was paused.

    Kubernetes records the time of each field manager's last write. This function returns that time for the field
    manager that set the pause annotation.
    """
    for one in cluster["metadata"].get("managedFields") or ():
        written = one.get("fieldsV1", {}).get("f:metadata", {}).get("f:annotations", {})
        if f"f:{names.PAUSED_ANNOTATION}" in written and one.get("time"):
            return datetime.fromisoformat(one["time"])
    return None
