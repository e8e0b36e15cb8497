"""Checks what the members report about themselves and each other. Each check is pure and yields its findings."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from decimal import Decimal

from oarlock.wire.admin_models import State
from oarlock_kubectl.doctor.finding import Finding, on, raft
from oarlock_kubectl.member_commands import TOKEN_FILE, own_url
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, is_ready, why_absent
from oarlock_operator import names
from oarlock_operator.state.disk_evidence import (
    RESTORED_VOLUME,
    DiskEvidence,
    DiskLoss,
    is_quorum_lost,
    prove_disk_loss,
)

CONTACT_SECONDS = 10.0  # A shorter silence is not reported, however short the election timeout is.
SOON = timedelta(days=14)


def quorum(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports why the cluster has no leader.

    The advice depends on how many members may still have their data. If they form a quorum, it is enough to bring them
    back. If they do not, the cluster must be recovered from a surviving member. If no member has survived, a backup
    must be restored.
    """
    voters = seen.voters()
    if seen.leader is not None or EXEC in seen.denied:
        return
    ready = [one["metadata"]["name"] for one in seen.pods if is_ready(one)]
    if not seen.statuses and ready:  # A Ready member has a leader, so the cluster probably has a quorum.
        pod = next(one for one in seen.pods if is_ready(one))
        ask = f"exec {ready[0]} -- oarlock member status {TOKEN_FILE} --peer={own_url(pod)}"
        why = seen.silent.get(ready[0], "no reason was given")
        what = "The members are running but could not be queried, so the state of the quorum and the disks is unknown."
        yield Finding("NotAsked", what, why, (on(seen, ask),), "docs/guides/kubectl-plugin.md#permissions")
    if not voters or (not seen.statuses and ready):
        return
    losses = {one: loss for one in voters if (loss := find_disk_loss(seen, one))}
    lost = {one: loss.why for one, loss in losses.items()}
    away = {one: why for one in voters if one not in lost and (why := _absence(seen, one))}
    needed = len(voters) // 2 + 1
    evidence = (
        ". ".join(f"{one}: {why}" for one, why in {**lost, **away}.items())
        or "all voters respond, so an election is in progress"
    )
    if len(lost) == len(voters) and RESTORED_VOLUME not in losses.values():  # A recovery can use a restored volume.
        yield Finding(
            "DataLost",
            f"All data is lost, because every voter ({len(voters)} in total) has lost its disk.",
            evidence,
            (on(seen, "get raftbackups --sort-by=.metadata.creationTimestamp"),),
            "docs/guides/backup-and-restore.md#restore-a-backup",
        )
        return
    if is_quorum_lost(voters, lost):
        yield Finding(
            "QuorumLost",
            f"The quorum is lost, because {len(lost)} of {len(voters)} voters have lost their disks.",
            evidence,
            (raft(seen, "recover"),),
            "docs/guides/manage-clusters.md#recover-a-lost-quorum",
        )
        return
    pods = [names.member_name(one) for one in away]
    yield Finding(
        "QuorumUncertain",
        f"The cluster has no leader. An election is still possible, but it needs {needed} of {len(voters)} voters that "
        "can reach each other.",
        evidence,
        tuple(on(seen, f"describe pod {pod}") for pod in pods) or (on(seen, f"logs {seen.name}-0 --since=10m"),),
        "docs/runbook.md#oarlocknoleader",
    )


def find_disk_loss(seen: ObservedCluster, node_id: str) -> DiskLoss | None:
    """Returns the proof that the member's disk is lost. Returns None if the member may still be able to vote.

    Only the operator reads PersistentVolumes. Its verdict on an unreachable member is accepted while it is active.
    """
    pod = names.member_name(node_id)
    claim = (seen.claim(pod) or {}).get("metadata", {})
    reported = seen.managed and any(one.node_id == node_id and one.state == "Lost" for one in seen.status.members)
    evidence = DiskEvidence(
        node_id=node_id,
        status=seen.statuses.get(pod),
        pod_missing=seen.pod(pod) is None and "pods" not in seen.denied,
        claim_name=f"data-{pod}",
        claim_uid=claim.get("uid"),
        claim_missing=not claim and "persistentvolumeclaims" not in seen.denied,
        claim_terminating="deletionTimestamp" in claim,
        declared_lost=node_id in names.parse_declared_lost(seen.annotations),
        why_stranded="the operator reports that its disk is lost" if reported else "",
    )
    loss = prove_disk_loss(evidence)
    return None if loss is None or loss.given_up else loss


def _absence(seen: ObservedCluster, node_id: str) -> str:
    pod = names.member_name(node_id)
    said = seen.statuses.get(pod)
    if said is not None:
        return (
            ""
            if said.state in (State.PARTICIPATING, State.LAGGING, State.ISOLATED)
            else f"{said.state.value}. {said.reason}"
        )
    if "pods" in seen.denied:
        return "it does not respond"
    return why_absent(seen.pod(pod)) or seen.silent.get(pod, "") or "it does not respond"


def states(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports members that have diverged: at the same log index, their state hash differs from the leader's hash."""
    peers = seen.leader.peers if seen.leader is not None else {}
    if wrong := sorted(one for one, peer in peers.items() if peer.diverged):
        yield Finding(
            "StatesDiffer",
            f"The state of {', '.join(wrong)} has diverged from the leader's state.",
            "The members applied the same log entries with different results. The operator does not repair the "
            "members while it cannot tell which state is correct.",
            (raft(seen, "pause"),),
            "docs/guides/troubleshooting.md#state-divergence",
        )


def contact(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports voters that are not participating. This check applies only while the cluster has a leader."""
    if seen.leader is None:
        return
    for one in seen.voters():
        pod = names.member_name(one)
        said, peer = seen.statuses.get(pod), seen.leader.peers.get(one)
        age = peer.contact_age_seconds if peer is not None else None
        loss = find_disk_loss(seen, one)
        if loss is not None and loss is not RESTORED_VOLUME:  # A member on a restored volume keeps voting.
            why = loss.why
        elif "pods" not in seen.denied and why_absent(seen.pod(pod)):
            continue  # The Pod check reports this member.
        elif why := _absence(seen, one):
            pass
        elif said is not None and said.state is State.ISOLATED:
            why = f"it has no contact with a leader. {said.reason}".rstrip(". ")
        elif (
            one != seen.leader.node_id and age is not None and age > max(CONTACT_SECONDS, seen.timing.election_seconds)
        ):
            why = (
                f"it is running, but the leader has received nothing from it for {age:.0f} s: check the network "
                "between them"
            )
        else:
            continue
        yield Finding(
            "MemberAway",
            f"The voter {one} is not participating in the cluster.",
            why,
            (on(seen, f"describe pod {pod}"), on(seen, f"logs {pod} --since=10m")),
            "docs/runbook.md#oarlockmemberdown",
        )


def disks(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports members that are low on disk space, or whose disk is failing."""
    short = [pod for pod, one in seen.statuses.items() if one.storage.low_on_space]
    if short:
        free = ", ".join(
            f"{pod} has {seen.statuses[pod].storage.free_bytes / 2**20:.0f} MiB left" for pod in sorted(short)
        )
        patch = f'{{"spec":{{"storage":{{"size":"{twice(seen)}"}}}}}}'
        yield Finding(
            "DiskFull",
            "Some members are low on disk space. If half or more of the voters are low on space, the cluster rejects "
            "all writes except deletes.",
            free,
            (on(seen, f"patch raft/{seen.name} --type=merge -p '{patch}'"),),
            "docs/runbook.md#oarlockdiskfillingup",
        )
    for pod, one in sorted(seen.statuses.items()):
        if not one.storage.healthy and pod not in short:
            why = one.storage.failure or "the member gave no reason"
            look = on(seen, f"logs {pod} --since=10m")
            yield Finding("DiskFails", f"The disk of {pod} is failing.", why, (look,), "docs/reference/log-events.md")


def class_version(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports that a leader has failed to activate a new version of a custom state machine."""
    failures = {pod: one.class_version_failure for pod, one in seen.statuses.items() if one.class_version_failure}
    if failures:
        pod = min(failures)
        yield Finding(
            "ClassVersionFailed",
            "The new version of the custom state machine cannot be activated, so the previous version stays active.",
            failures[pod],
            (on(seen, f"logs {pod} --since=10m"),),
            "docs/reference/log-events.md#custom-state-machines",
        )


def twice(seen: ObservedCluster) -> str:
    """Returns `spec.storage.size` multiplied by two, such as `20Gi` for `10Gi`."""
    size = str((seen.cluster["spec"].get("storage") or {}).get("size", "10Gi"))
    number = size.rstrip("KMGTPEkmi")
    return f"{(Decimal(number) * 2).normalize():f}{size[len(number) :]}"


def certificates(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports certificates that expire within two weeks. The operator or cert-manager should have renewed them."""
    ends = {
        pod: datetime.fromisoformat(one.certificate.expires_at) for pod, one in seen.statuses.items() if one.certificate
    }
    soon = {pod: end for pod, end in ends.items() if end - seen.now < SOON}
    if soon:
        first = min(soon.values())
        secret = ((seen.cluster["spec"].get("tls") or {}).get("secretName")) or names.certificate_secret(seen.name)
        yield Finding(
            "CertificateExpires",
            f"The certificate of {', '.join(sorted(soon))} {'has expired' if first < seen.now else 'expires soon'}.",
            f"Its expiry time is {first:%Y-%m-%d %H:%M} UTC. Clients and peers cannot connect to a member whose "
            "certificate has expired.",
            (on(seen, f"describe secret {secret}"), on(seen, f"describe raft/{seen.name}")),
            "docs/runbook.md#oarlockcertificateexpires",
        )
