"""Checks what a RaftCluster's status tells deployment tools. Every status write of every test passes through here.

The checks compare the raw objects and responses that the operator received. They use none of its planning code.
"""

import base64
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.operator.fake.controllers import MIRROR, ready, revision
from tests.operator.fake.raft import InvariantViolation

from oarlock.tls import certificate_infos
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.spec import Spec
from oarlock_operator.state.tls_stage import TlsStage, stage_of_spec, stage_of_template

if TYPE_CHECKING:
    from tests.operator.oracles import OperatorView


def check_status(view: OperatorView, status: Manifest) -> None:
    """Raises InvariantViolation if the status claims success too early, or inherits an old generation's failure."""
    active = {condition["type"]: condition for condition in status["conditions"] if condition["status"] == "True"}
    if "Stalled" in active:
        is_first = view.cluster.get("status", {}).get("observedGeneration") != status["observedGeneration"]
        if "Reconciling" in active or (is_first and not _may_fail_immediately(view, active["Stalled"]["reason"])):
            raise InvariantViolation(
                f"N41: the operator reports a failure before it has tried the spec: {active['Stalled']}"
            )
    elif "Reconciling" not in active and (differences := list(_list_differences(view))):
        raise InvariantViolation(
            f"N40: the operator reports that the spec is in effect, but these parts are not: {differences}"
        )


def _may_fail_immediately(view: OperatorView, reason: str) -> bool:
    """A new generation fails immediately only if it is invalid, or if it still requests something that has failed."""
    if reason == "RolledBack":
        return bool(view.cluster["status"]["rollout"]["failedHash"])
    if reason == "MigrationFailed":
        return "template" not in _list_differences(view)
    if reason == "Stuck":  # This operator may have tried for a long time without managing to write the status.
        return view.cluster["metadata"]["generation"] in view.earlier_generations
    return reason == "InvalidSpec"


def _list_differences(view: OperatorView) -> Iterator[str]:
    spec, name = Spec.model_validate(view.cluster["spec"]), view.cluster["metadata"]["name"]
    if names.is_paused(view.cluster["metadata"].get("annotations")):
        return
    pods = [
        pod
        for (kind, key), pod in view.objects.items()
        if kind == "Pod" and names.ordinal_of_pod(name, key) is not None
    ]
    if len(pods) != (0 if spec.hibernated else spec.replicas):
        yield "number of Pods"
    if spec.hibernated:
        return
    statefulset, leader = view.objects.get(("StatefulSet", name)), view.leader
    if statefulset is None or leader is None or leader.configuration is None:
        yield "StatefulSet and leader"
        return
    if len(leader.configuration.voters) != spec.replicas or not leader.configuration.committed:
        yield "voters"
    if statefulset.get("status", {}).get("observedGeneration") != statefulset["metadata"]["generation"]:
        yield "StatefulSet controller"
    serving = [pod for pod in pods if ready(pod) and "deletionTimestamp" not in pod["metadata"]]
    if 2 * len(serving) > len(pods):
        pods = [pod for pod in pods if not _may_be_sick(view, pod)]
    if any(pod not in serving for pod in pods):
        yield "readiness"
    images = {spec.image}
    if spec.image and view.cluster["metadata"].get("annotations", {}).get(names.KEEP_REPOSITORY_ANNOTATION) == "true":
        images.add(f"oarlock/node:{spec.image.rpartition(':')[2]}")
    if not all(_has_requested_template(pod, spec, statefulset, images) for pod in pods):
        yield "template"
    if ("Service", name) not in view.objects:
        yield "Service"
    if spec.auth is not None and leader.access_rights != spec.auth.enabled:
        yield "authentication"
    if leader.pending_class_version or leader.class_version_failure:
        yield "state machine version"
    if leader.certificate is not None and (secret := view.objects.get(("Secret", names.certificate_secret(name)))):
        stored = certificate_infos(base64.b64decode(secret["data"]["tls.crt"]))[0]
        if leader.certificate.id != stored.id:
            yield "certificate"


def _may_be_sick(view: OperatorView, pod: Manifest) -> bool:
    """This is True of a starting member too, so test_kstatus.py checks that such a member is awaited."""
    status = next((one for one in view.statuses.values() if one.pod_uid == pod["metadata"]["uid"]), None)
    if "deletionTimestamp" in pod["metadata"] or len(pod["spec"]["containers"]) > 1:
        return not ready(pod) or "deletionTimestamp" in pod["metadata"]
    node = view.objects.get(("Node", pod["spec"].get("nodeName", "")), {})
    if not ready(pod) and any(one["status"] != "True" for one in node.get("status", {}).get("conditions", [])):
        return True
    if status is None:
        return not ready(pod) or pod["metadata"]["name"] not in map(names.member_name, _list_heard(view))
    return status.node_id not in view.participating() or status.node_id not in _list_heard(view)


def _list_heard(view: OperatorView) -> set[str]:
    ages = {id_: peer.contact_age_seconds for id_, peer in view.leader.peers.items() if not peer.impaired}
    return {view.leader.node_id} | {id_ for id_, age in ages.items() if age is not None and age <= 2}


def _has_requested_template(pod: Manifest, spec: Spec, statefulset: Manifest, images: set[str | None]) -> bool:
    equivalent = statefulset["metadata"].get("annotations", {}).get(names.REVISIONS_ANNOTATION, "").split()
    return (
        pod["metadata"]["labels"]["controller-revision-hash"] in (revision(statefulset), *equivalent)
        and not images.isdisjoint(
            (None, *(container["image"].removeprefix(MIRROR) for container in pod["spec"]["containers"]))
        )
        and stage_of_template(pod) in ({stage_of_spec(spec.tls)} if spec.tls else set(TlsStage) - {TlsStage.BOTH})
    )
