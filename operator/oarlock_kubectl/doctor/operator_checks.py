"""Whether an operator looks after the cluster, and what keeps it from that. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from oarlock_kubectl.doctor.finding import Finding, raft
from oarlock_kubectl.observed_state import Manifest, ObservedCluster, why_absent
from oarlock_operator import names

VERSION_LABEL = "app.kubernetes.io/version"
ONLY = "OARLOCK_OPERATOR_WATCH_NAMESPACE"
LONG = timedelta(hours=1)
_RUNBOOK = "docs/runbook.md#oarlockoperatorblind"


def absent(seen: ObservedCluster) -> Iterator[Finding]:
    """Nobody holds the cluster's Lease: there is no operator, it does not run, or it looks elsewhere."""
    if seen.managed:
        return
    since = f"since {seen.renewed:%Y-%m-%d %H:%M:%S} UTC" if seen.renewed else "yet"
    what = f"No operator has looked after this cluster {since}. Nothing is repaired, scaled or updated."
    deployments = [one for one in seen.around.operators if one["kind"] == "Deployment"]
    if "operators" in seen.denied:
        look = "kubectl -n oarlock-system get deployments,pods"
        yield Finding("NoOperator", what, f"Why cannot be seen: {seen.denied['operators']}.", (look,), _RUNBOOK)
        return
    if not deployments:
        install = "helm install oarlock charts/oarlock-operator -n oarlock-system --create-namespace"
        yield Finding("NoOperator", what, "None is installed.", (install,), _RUNBOOK)
        return
    here = [one for one in deployments if _watches(one) in ("", seen.namespace)]
    if not here:
        others = ", ".join(sorted({_watches(one) for one in deployments}))
        mend = f"{_upgrade(deployments[0])} --set watchNamespace="
        why = f"The operator manages the clusters of another namespace alone: {others}."
        yield Finding("OperatorElsewhere", what, why, (mend,), _RUNBOOK)
        return
    for one in here:
        where, name = one["metadata"]["namespace"], one["metadata"]["name"]
        if one["spec"].get("replicas", 1) == 0:
            mend, why = f"kubectl -n {where} scale deployment/{name} --replicas=1", f"{name} is scaled to 0."
        elif one.get("status", {}).get("readyReplicas"):
            mend = f"kubectl -n {where} logs deployment/{name} --since=10m"
            why = f"{name} runs, but does not get at this cluster: its log says why."
        else:
            pods = [
                pod for pod in seen.around.operators if pod["kind"] == "Pod" and pod["metadata"]["namespace"] == where
            ]
            mend = f"kubectl -n {where} describe pods -l app.kubernetes.io/name=oarlock-operator"
            why = f"{name} is not Ready: {'; '.join(filter(None, map(why_absent, pods))) or 'its log says why'}."
        yield Finding("NoOperator", what, why, (mend,), _RUNBOOK)


def _watches(deployment: Manifest) -> str:
    """The only namespace that this operator carries; empty for all."""
    for container in deployment["spec"]["template"]["spec"]["containers"]:
        for one in container.get("env") or ():
            if one["name"] == ONLY:
                return str(one.get("value", ""))
    return ""


def definition(seen: ObservedCluster) -> Iterator[Finding]:
    """Kubernetes drops the fields that the installed definition does not know."""
    installed = _version(seen.around.definition)
    newest = max((one for one in seen.around.operators if one["kind"] == "Deployment"), key=_version, default=None)
    running = _version(newest)
    if newest is not None and installed and installed < running:
        old, new = (".".join(map(str, one)) for one in (installed, running))
        yield Finding(
            "DefinitionOutdated",
            f"The definition of RaftCluster is of version {old}, and the operator of {new}.",
            "Kubernetes drops newer fields from what you apply, and from what the operator reports.",
            (_upgrade(newest),),
            "docs/helm.md#upgrade",
        )


def _upgrade(deployment: Manifest) -> str:
    meta = deployment["metadata"]
    release = (meta.get("labels") or {}).get("app.kubernetes.io/instance", "oarlock")
    return f"helm upgrade {release} charts/oarlock-operator -n {meta['namespace']} --reset-then-reuse-values"


def _version(one: Manifest | None) -> tuple[int, ...]:
    """Empty where no label tells, or one that is none."""
    told = ((one or {}).get("metadata", {}).get("labels") or {}).get(VERSION_LABEL, "")
    parts = told.split("-")[0].split(".")
    return tuple(map(int, parts)) if all(part.isdecimal() for part in parts) else ()


def paused(seen: ObservedCluster) -> Iterator[Finding]:
    """For more than an hour: nothing is repaired meanwhile, and pauses are forgotten."""
    since = _since(seen.cluster)
    if seen.paused and since is not None and seen.now - since > LONG:
        yield Finding(
            "PausedLong",
            f"The cluster is paused, since {since:%Y-%m-%d %H:%M} UTC.",
            "The operator changes and repairs nothing until it goes on.",
            (raft(seen, "resume"),),
            "docs/operations.md#pause",
        )


def _since(cluster: Manifest) -> datetime | None:
    """When whoever has paused it last wrote."""
    for one in cluster["metadata"].get("managedFields") or ():
        written = one.get("fieldsV1", {}).get("f:metadata", {}).get("f:annotations", {})
        if f"f:{names.PAUSED_ANNOTATION}" in written and one.get("time"):
            return datetime.fromisoformat(one["time"])
    return None
