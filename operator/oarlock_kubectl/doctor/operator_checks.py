"""Checks whether an operator manages the cluster, and if not, why. Each check is pure and yields its findings."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from oarlock.cluster.releases import UNKNOWN_RELEASE, parse_release
from oarlock_kubectl.doctor.finding import Finding, format_kubectl, format_kubectl_raft
from oarlock_kubectl.observed_state import ObservedCluster, explain_pod_absence
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest

VERSION_LABEL = "app.kubernetes.io/version"
WATCH_NAMESPACE_VARIABLE = "OARLOCK_OPERATOR_WATCH_NAMESPACE"
LONG_PAUSE = timedelta(hours=1)
_RUNBOOK = "docs/runbook.md#oarlockoperatorblind"


def check_presence(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports that the operator's Lease for this cluster is missing or has not been renewed.

    This means that the operator is not installed, is not running, or watches a different namespace.
    """
    if observed.managed:
        return
    since = f"since {observed.renewed:%Y-%m-%d %H:%M:%S} UTC" if observed.renewed else "yet"
    what = f"No operator has reconciled this cluster {since}, so it is not being repaired, scaled or updated."
    deployments = [workload for workload in observed.surroundings.operators if workload["kind"] == "Deployment"]
    if "operators" in observed.denied:
        inspect_command = "kubectl -n oarlock-system get deployments,pods"
        yield Finding(
            "NoOperator",
            what,
            f"The cause is unknown, because {observed.denied['operators']}.",
            (inspect_command,),
            _RUNBOOK,
        )
        return
    if not deployments:
        install = "helm install oarlock charts/oarlock-operator -n oarlock-system --create-namespace"
        yield Finding("NoOperator", what, "The operator is not installed.", (install,), _RUNBOOK)
        return
    responsible = [
        deployment for deployment in deployments if {"", observed.namespace} & _find_watched_namespaces(deployment)
    ]
    if not responsible:
        others = ", ".join(
            sorted({name for deployment in deployments for name in _find_watched_namespaces(deployment)})
        )
        namespaces = ",".join(sorted({observed.namespace, *_find_watched_namespaces(deployments[0])}))
        fix_command = f"{_format_upgrade_command(deployments[0])} --set-string 'watchNamespaces={{{namespaces}}}'"
        why = f"The operator does not watch this cluster's namespace. It watches only {others}."
        yield Finding("OperatorElsewhere", what, why, (fix_command,), _RUNBOOK)
        return
    for deployment in responsible:
        where, name = deployment["metadata"]["namespace"], deployment["metadata"]["name"]
        if deployment["spec"].get("replicas", 1) == 0:
            fix_command, why = f"kubectl -n {where} scale deployment/{name} --replicas=1", f"{name} is scaled to 0."
        elif deployment.get("status", {}).get("readyReplicas"):
            fix_command = f"kubectl -n {where} logs deployment/{name} --all-pods --since=10m"
            why = f"{name} is running, but does not reconcile this cluster. Check its log for the cause."
        else:
            pods = [
                pod
                for pod in observed.surroundings.operators
                if pod["kind"] == "Pod" and pod["metadata"]["namespace"] == where
            ]
            fix_command = f"kubectl -n {where} describe pods -l app.kubernetes.io/name=oarlock-operator"
            why = f"{name} is not Ready: {'; '.join(filter(None, map(explain_pod_absence, pods))) or 'check its log'}."
        yield Finding("NoOperator", what, why, (fix_command,), _RUNBOOK)


def check_duplicates(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports several installations that watch the cluster. The replicas of one Deployment are one installation."""
    installations = sorted(
        (workload["metadata"]["namespace"], workload["metadata"]["name"])
        for workload in observed.surroundings.operators
        if workload["kind"] == "Deployment"
        and workload["spec"].get("replicas", 1) > 0
        and {"", observed.namespace} & _find_watched_namespaces(workload)
    )
    if len(installations) > 1:
        yield Finding(
            "DuplicateOperator",
            f"{len(installations)} operators watch this cluster: {', '.join(map('/'.join, installations))}.",
            "Only one of them manages the members at a time, but each can take over. If their versions or settings "
            "differ, a takeover can restart the members.",
            tuple(f"kubectl -n {where} get deployment/{name} -o wide" for where, name in installations),
            "docs/run/kubernetes.md#install-the-operator",
            "Keep one operator, and scale the other Deployments to 0. Do not run `kubectl delete -f install.yaml`, "
            "because deleting the CRDs deletes every RaftCluster.",
        )


def check_kept_image(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports that the members do not follow the operator's image, although the condition Degraded is False."""
    if (degraded := observed.condition("Degraded")) is not None and degraded.reason == "ImageKept":
        yield Finding(
            "ImageKept",
            "The members keep an image in the former default repository.",
            degraded.message,
            (format_kubectl(observed, f"edit raft/{observed.name}"),),
            "docs/run/upgrade.md#image-repositories",
        )


def _find_watched_namespaces(deployment: ReadOnlyManifest) -> set[str]:
    """Returns the namespaces that this operator watches. An empty string stands for all namespaces."""
    for container in deployment["spec"]["template"]["spec"]["containers"]:
        for variable in container.get("env") or ():
            if variable["name"] == WATCH_NAMESPACE_VARIABLE:
                return {name.strip() for name in variable.get("value", "").split(",")}
    return {""}


def check_definition(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a CRD that is older than the operator. Kubernetes drops any field that such a CRD does not define."""
    installed = _read_version(observed.surroundings.definition)
    newest = max(
        (workload for workload in observed.surroundings.operators if workload["kind"] == "Deployment"),
        key=_read_version,
        default=None,
    )
    running = _read_version(newest)
    if newest is not None and installed and installed < running:
        old, new = (".".join(map(str, version)) for version in (installed, running))
        yield Finding(
            "DefinitionOutdated",
            f"The RaftCluster CRD has version {old}, but the operator has version {new}.",
            "Kubernetes drops any field that the older CRD does not define. This affects both the objects that you "
            "apply and the status that the operator writes.",
            (_format_upgrade_command(newest),),
            "docs/run/upgrade.md#upgrade-on-kubernetes",
        )


def _format_upgrade_command(deployment: ReadOnlyManifest) -> str:
    meta = deployment["metadata"]
    release = (meta.get("labels") or {}).get("app.kubernetes.io/instance", "oarlock")
    return f"helm upgrade {release} charts/oarlock-operator -n {meta['namespace']} --reset-then-reuse-values"


def _read_version(manifest: ReadOnlyManifest | None) -> tuple[int, ...]:
    """Returns the version in the object's label, or an empty tuple if the label is missing or invalid."""
    label = ((manifest or {}).get("metadata", {}).get("labels") or {}).get(VERSION_LABEL, "")
    release = parse_release(label)
    return () if release == UNKNOWN_RELEASE else release.release


def check_pause(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a cluster that has been paused for more than an hour.

    It is easy to forget to resume a cluster, and the operator does not repair a paused cluster.
    """
    since = _estimate_pause_time(observed.cluster)
    if observed.paused and since is not None and observed.now - since > LONG_PAUSE:
        yield Finding(
            "PausedLong",
            f"The cluster has been paused since {since:%Y-%m-%d %H:%M} UTC.",
            "The operator does not change or repair the cluster until it is resumed.",
            (format_kubectl_raft(observed, "resume"),),
            "docs/run/kubernetes-tasks.md#pause-the-operator",
        )


def check_replacement_request(observed: ObservedCluster) -> Iterator[Finding]:
    if why := names.explain_invalid_replacement(observed.name, observed.annotations):
        yield Finding(
            "InvalidReplacement",
            "A requested replacement names no member.",
            why,
            (format_kubectl_raft(observed, "members"),),
            "docs/run/kubernetes-tasks.md#replace-a-member-with-a-lost-disk",
        )


def _estimate_pause_time(cluster: ReadOnlyManifest) -> datetime | None:
    """Estimates when the cluster was paused.

    Kubernetes records the time of each field manager's last write. This function returns that time for the field
    manager that set the pause annotation.
    """
    for entry in cluster["metadata"].get("managedFields") or ():
        written = entry.get("fieldsV1", {}).get("f:metadata", {}).get("f:annotations", {})
        if f"f:{names.PAUSED_ANNOTATION}" in written and entry.get("time"):
            return datetime.fromisoformat(entry["time"])
    return None
