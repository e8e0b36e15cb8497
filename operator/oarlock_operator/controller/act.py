"""Applies child objects and performs actions. Each write has a precondition, so an outdated plan does no harm.

| Action | Precondition |
|---|---|
| Write the defaults or `status.bootstrap` | The resourceVersion of the RaftCluster. |
| Bootstrap | The member must be Idle. A repeated request returns the same response. |
| Change the membership | `if_config`, a compare-and-set on the configuration. The Raft log serializes the changes. |
| Reset a member | The member must still have the node ID that was found missing from the configuration. |
| Start or end a drain | The member's node ID. A drain also expires automatically. |
| Adopt a PVC | The UID and resourceVersion. |
| Delete a PVC | The UID and resourceVersion. |
| Lower the PodDisruptionBudget | The UID and resourceVersion. |
| Delete a child object, or patch its metadata | The UID. |
| Write the cluster tokens | The UID and resourceVersion. |
| Record an operation, a rollout or a recovery | The resourceVersion of the RaftCluster. |
| Recover or unfreeze | The members check each attempt's request ID. See safety rule 37 (quorum recovery). |
| Evict a Ready Pod | The UID and the PodDisruptionBudget. `quorum_check.py` runs before any Pod is removed. |
| Delete a Pod that is not Ready | The UID and resourceVersion, which prove that it is still not Ready. |
| Force-delete a terminating Pod | The UID. |
"""

import asyncio
import secrets
from contextlib import suppress
from datetime import UTC, datetime

from oarlock.tls.ca import KeyPair, issue, new_ca
from oarlock.wire.admin_models import (
    BootstrapRequest,
    ConfigurationRequest,
    DrainRequest,
    NotesRequest,
    ResetRequest,
    TransferRequest,
)

from .. import names
from ..admin_client import MemberClient, MemberError
from ..api.base import Manifest, Model
from ..diagnosis.copies import find_operator_secret
from ..k8s.client import Kube, KubeError
from ..planner import drain
from ..planner.actions import (
    Action,
    AdoptVolume,
    Bootstrap,
    Configure,
    DeleteVolume,
    EndDrain,
    RecordVolumeUid,
    Recover,
    RemovePod,
    Reset,
    StartDrain,
    TakeSnapshot,
    Transfer,
    Unfreeze,
    WriteBootstrap,
    WriteOperation,
    WriteRecovery,
    WriteRollout,
    WriteTokens,
)
from ..planner.certificates import CA_DAYS, CERTIFICATE_DAYS, SINCE, MakeCa, WriteCertificate, merge_bundles
from ..planner.children import Apply, ChildStep, DeleteChild, PatchMetadata
from ..planner.restored_field_ownership import TakeFields
from ..planner.secret_lifecycle import ReplaceSecret, ReplaceToken
from ..planner.secure_defaults import MakeClientAdmin, WriteDefaults
from ..planner.user_certificates import WriteUserCa
from ..resources import certificates, client_secrets, mutations
from ..resources.admin_secret import TOKEN, build_copy, build_secret, with_tokens
from ..resources.common import build_merge_patch
from ..state.observed import Cluster, ObservedState, SnapshotAttempt
from . import quorum_recovery
from .deadline import Deadline
from .eviction import remove_pod
from .reconcile_errors import FieldsOverridden


async def perform_child_step(step: ChildStep, world: ObservedState, kube: Kube) -> str:
    """Performs one step on a child object and describes it for the log. Raises KubeError or FieldsOverridden."""
    if isinstance(step, Apply):
        return await _apply(step, kube)
    if isinstance(step, PatchMetadata):
        await kube.merge(step.manifest)
        return f"updated the metadata of {step.manifest['kind']}/{step.manifest['metadata']['name']}"
    if isinstance(step, DeleteChild):
        if step.replacement is not None:
            await _check_replacement(step.replacement, kube)
        # The resourceVersion is not a precondition, because the object's status may change at any time.
        await kube.delete(step.manifest, unchanged=False, orphan=step.orphan)
        return f"deleted {step.manifest['kind']}/{step.manifest['metadata']['name']}"
    if isinstance(step, TakeFields):
        await kube.merge(step.manifest)
        return f"updated the field managers of {step.manifest['kind']}/{step.manifest['metadata']['name']}"
    if isinstance(step, ReplaceSecret):
        return await _write_secret(step.manifest, step.manifest, kube)
    if isinstance(step, WriteDefaults):
        await kube.apply(step.manifest, manager=names.DEFAULTS_MANAGER)
        return f"added the default {' and '.join(step.manifest['spec'])} to the spec"
    if isinstance(step, MakeClientAdmin):
        token = client_secrets.generate_token(None)
        return await _write_secret(client_secrets.build_secret(world, None, token), None, kube)
    if isinstance(step, ReplaceToken):
        return await _replace_token(world, kube)
    now = datetime.fromtimestamp(world.now, UTC)
    if isinstance(step, MakeCa):
        pair = new_ca(f"Oarlock {world.cluster.namespace}/{world.cluster.name}", now, CA_DAYS)
        annotations = {SINCE: now.isoformat(), names.ROTATE_CA_ANNOTATION: step.request, **step.annotations}
        return await _write_secret(certificates.build_ca_secret(world.cluster, pair, annotations), step.live, kube)
    if isinstance(step, WriteUserCa):
        pair = step.key_pair or new_ca(f"Oarlock users {world.cluster.scope}", now, CA_DAYS)
        trusted = merge_bundles(pair.certificate, step.previous, now)
        return await _write_secret(certificates.build_user_ca_secret(world.cluster, pair, trusted), step.live, kube)
    if isinstance(step, WriteCertificate):
        key_pair = step.key_pair or _issue_certificate(step, world, now)
        manifest = certificates.build_certificate_secret(world.cluster, key_pair, step.authorities, step.annotations)
        return await _write_secret(manifest, step.live, kube)
    return await _write_secret(build_secret(world.cluster, {TOKEN: _generate_token()}), None, kube)


async def _apply(step: Apply, kube: Kube) -> str:
    # A new object is applied without force. If a conflicting object was created in the meantime, the write fails.
    kind, meta = step.manifest["kind"], step.manifest["metadata"]
    try:
        stored = await kube.apply(step.manifest, force="uid" in meta)
    except KubeError as error:
        if (kind, error.status) != ("PodDisruptionBudget", 409) or "resourceVersion" not in meta:
            raise
        return f"kept {kind}/{meta['name']}, because it has changed"  # Its status changes with every Pod.
    if annotations := mutations.build_annotations(stored, step.manifest, step.earlier):
        await kube.merge(build_merge_patch(stored, {"annotations": annotations}))
    if fields := mutations.describe_overridden(stored, step.manifest):
        raise FieldsOverridden(fields)
    return f"applied {kind}/{meta['name']}"


async def _check_replacement(manifest: Manifest, kube: Kube) -> None:
    """Raises KubeError if the object could not be created after the deletion of the object that has its name."""
    try:
        await kube.create(manifest, dry_run=True)
    except KubeError as error:
        # The name is checked after admission. The deletion frees both the name and the object's share of a quota.
        if error.status != 409 and not any(why in error.why for why in ("exceeded quota", "does not support dry run")):
            raise


async def _replace_token(world: ObservedState, kube: Kube) -> str:
    """Replaces the cluster token in the admin Secret and in the copy of that Secret.

    The copy is written first. Otherwise, after a crash, the next reconcile could restore the old token from the copy.
    """
    cluster = world.cluster
    admin = build_secret(cluster, {TOKEN: _generate_token()}, cluster.annotations.get(names.ROTATE_ANNOTATION, ""))
    if (spare := find_operator_secret(world, names.admin_copy(cluster.name))) is not None:
        await _write_secret(build_copy(cluster, admin), spare, kube)
    return await _write_secret(admin, find_operator_secret(world, names.admin_secret(cluster.name)), kube)


def _issue_certificate(step: WriteCertificate, world: ObservedState, now: datetime) -> KeyPair:
    assert step.signer is not None
    return issue(step.signer, world.cluster.name, step.hosts, now, CERTIFICATE_DAYS)


async def _write_secret(manifest: Manifest, live: Manifest | None, kube: Kube) -> str:
    """Writes a Secret that holds newly generated random data.

    If another operator process has written the Secret first, the conflict is ignored. The next reconcile reads and uses
    that process's Secret.
    """
    name = f"Secret/{manifest['metadata']['name']}"
    try:
        if live is None:
            await kube.create(manifest)
        else:
            meta = {key: live["metadata"][key] for key in ("uid", "resourceVersion")}
            await kube.replace({**manifest, "metadata": {**manifest["metadata"], **meta}})
    except KubeError as error:
        if error.status != 409:
            raise
    return f"created {name}" if live is None else f"replaced {name}"


def _generate_token() -> str:
    return secrets.token_urlsafe(32)


async def perform_action(action: Action, world: ObservedState, kube: Kube, members: MemberClient) -> str:
    """Performs the action and returns a description for the log. Raises KubeError, MemberError or ActionDeferred."""
    match action:
        case WriteBootstrap():
            await _record_intent(
                world.cluster, kube, action.resource_version, names.BOOTSTRAP_MANAGER, bootstrap=action.intent
            )
            return action.why
        case WriteOperation(operation=operation):
            operation_field = {} if operation is None else {"operation": operation}
            await _record_intent(
                world.cluster, kube, action.resource_version, names.OPERATION_MANAGER, **operation_field
            )
            return action.why
        case WriteRollout(rollout=rollout):
            await _record_intent(world.cluster, kube, action.resource_version, names.ROLLOUT_MANAGER, rollout=rollout)
            return action.why
        case WriteRecovery(recovery=recovery):
            recovery_field = {} if recovery is None else {"recovery": recovery}
            await _record_intent(world.cluster, kube, action.resource_version, names.RECOVERY_MANAGER, **recovery_field)
            return action.why
        case Recover():
            return await quorum_recovery.recover_cluster(action, world, kube, members)
        case Unfreeze():
            return await quorum_recovery.unfreeze_members(action, world, members)
        case Reset(lost=str()):
            return await quorum_recovery.quarantine_member(action, world, members)
        case RemovePod():
            await remove_pod(action, world, kube)
            return action.why
        case Bootstrap(pod=pod, intent=operation_field):
            # The seed may remember a cluster whose last PVC the user has deleted since. The planner has verified that
            # no volume holds that cluster. Only a member that reports such a cluster is known to accept the override.
            seed = world.member_at(pod.ordinal)
            remembers_cluster = seed is not None and seed.status is not None and seed.status.known_cluster is not None
            request = BootstrapRequest(
                request_id=operation_field.request_id,
                cluster_id=operation_field.requested_cluster_id,
                min_voters=operation_field.min_voters,
                force_empty=remembers_cluster or None,
                authentication=action.authentication,
            )
            response = await members.bootstrap(world.endpoint(pod), request)
            return f"{pod.name} has bootstrapped cluster {response.cluster_id}"
        case RecordVolumeUid(pod=pod, volume_uid=volume_uid):
            await members.notes(world.endpoint(pod), NotesRequest(pod_uid=pod.uid, volume_uid=volume_uid))
            return f"sent {pod.name} the UIDs of its Pod and PVC"
        case Reset(pod=pod, node_id=node_id, why=why):
            request_ = ResetRequest(request_id=f"reset.{node_id}", node_id=node_id)
            reset = await members.reset(world.endpoint(pod), request_)
            return f"{pod.name} quarantined its data ({reset.quarantine}): {why}"
        case Configure():
            change = ConfigurationRequest(
                voters=list(action.voters), learners=list(action.learners), if_config=action.if_config
            )
            await members.configure(world.endpoint(action.leader), change)
            return f"changed the membership: {action.why}"
        case StartDrain() | EndDrain():
            return await _drain(action, world, members)
        case Transfer(leader=leader, target=target, why=why):
            await members.transfer(world.endpoint(leader), TransferRequest(target=target, reason=action.reason.value))
            return f"transferred leadership to {target}: {why}"
        case WriteTokens(live=live):
            tokens = {key: token or _generate_token() for key, token in action.tokens.items()}
            await kube.replace(with_tokens(live, tokens, action.request))
            return action.why
        case AdoptVolume(volume=volume):
            # The label has its own field manager, so that other server-side applies to the PVC keep the label.
            meta = {key: volume.manifest["metadata"][key] for key in ("name", "uid", "resourceVersion")}
            meta |= {"namespace": world.cluster.namespace, "labels": {names.CLUSTER_UID_LABEL: world.cluster.uid}}
            manifest = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta}
            await kube.apply(manifest, manager=names.VOLUME_MANAGER)
            return action.why
        case DeleteVolume(volume=volume, why=why):
            await kube.delete({**volume.manifest, "apiVersion": "v1", "kind": "PersistentVolumeClaim"}, unchanged=True)
            return f"deleted PVC {volume.name}: {why}"


async def _drain(action: StartDrain | EndDrain, world: ObservedState, members: MemberClient) -> str:
    """Sends the request to every member even if one of them fails, and then raises the first error."""
    drain_seconds = drain.TTL_SECONDS + world.timing.extra_drain_seconds
    verb, ttl_seconds = ("started", drain_seconds) if isinstance(action, StartDrain) else ("ended", 0.0)
    calls = []
    for node_id, pod in action.pods.items():
        request = DrainRequest(node_id=node_id, delay_seconds=drain.DELAY_SECONDS, ttl_seconds=ttl_seconds)
        calls.append(members.drain(world.endpoint(pod), request))
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
    return f"{verb} the drain of {', '.join(action.pods)}: {action.why}"


async def try_snapshot(
    action: TakeSnapshot, world: ObservedState, members: MemberClient, deadline: Deadline
) -> SnapshotAttempt:
    """Requests a snapshot. If the request fails, the result contains the error so that the status can report it.

    A large state takes longer than a reconcile may wait. The request therefore ends early enough before `deadline` to
    ask the member whether it is still taking the snapshot.
    """
    endpoint = world.endpoint(action.pod)
    try:
        async with deadline.earlier_by(2 * world.timing.read_seconds).enforce():
            return SnapshotAttempt(action.node_id, action.request, (await members.snapshot(endpoint)).index)
    except TimeoutError:
        failure = "the member did not respond in time"
    except MemberError as error:
        if error.code != "unreachable":
            return SnapshotAttempt(action.node_id, action.request, failure=error.why)
        failure = error.why
    with suppress(MemberError):
        if (await members.status(endpoint)).taking_snapshot:
            return SnapshotAttempt(action.node_id, action.request, is_in_progress=True)
    return SnapshotAttempt(action.node_id, action.request, failure=failure)


async def _record_intent(cluster: Cluster, kube: Kube, resource_version: str, manager: str, **fields: Model) -> None:
    """Writes a status field, such as `status.operation`, that records what the operator is about to do.

    Each such field has its own field manager, so that other writes to the status cannot remove it. If `fields` is
    empty, the field that `manager` owns is cleared.
    """
    manifest = {
        "apiVersion": names.API_VERSION,
        "kind": names.KIND,
        "metadata": {
            "name": cluster.name,
            "namespace": cluster.namespace,
            "uid": cluster.uid,
            "resourceVersion": resource_version,
        },
        "status": {name: value.model_dump(by_alias=True, exclude_none=True) for name, value in fields.items()},
    }
    await kube.apply(manifest, manager=manager, subresource="status")
