"""What members say of themselves and of each other. Pure; each check yields its findings."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from decimal import Decimal

from oarlock.wire.admin_models import State
from oarlock_kubectl.doctor.finding import Finding, on, raft
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, is_ready, why_absent
from oarlock_operator import names

CONTACT_SECONDS = 10.0  # a leader and its followers speak every 100 ms
SOON = timedelta(days=14)
_USELESS = (State.IDLE, State.STALE, State.CORRUPT, State.REMOVED)


def quorum(seen: ObservedCluster) -> Iterator[Finding]:
    """No leader: a quorum that is uncertain needs its processes, one that is lost a survivor, or else a backup."""
    voters = seen.voters()
    if seen.leader is not None or EXEC in seen.denied:
        return
    ready = [one["metadata"]["name"] for one in seen.pods if is_ready(one)]
    if not seen.statuses and ready:  # a member that hears no leader is not Ready
        ask = f"exec {ready[0]} -- oarlock member status --token-file /etc/oarlock/token/token"
        why = seen.silent.get(ready[0], "they give no reason")
        what = "Members run, and cannot be asked: nothing is known of their quorum and disks."
        yield Finding("NotAsked", what, why, (on(seen, ask),), "docs/kubectl.md#rights")
    if not voters or (not seen.statuses and ready):
        return
    lost = {one: why for one in voters if (why := lost_disk(seen, one))}
    away = {one: why for one in voters if one not in lost and (why := _absence(seen, one))}
    needed = len(voters) // 2 + 1
    evidence = (
        ". ".join(f"{one}: {why}" for one, why in {**lost, **away}.items()) or "all voters answer: an election is on"
    )
    if len(lost) == len(voters):
        yield Finding(
            "DataLost",
            f"All data is lost: none of {len(voters)} voters has its disk any more.",
            evidence,
            (on(seen, "get raftbackups --sort-by=.metadata.creationTimestamp"),),
            "docs/backup.md#restore",
        )
        return
    if len(voters) - len(lost) < needed:
        yield Finding(
            "QuorumLost",
            f"The quorum is lost: of {len(voters)} voters, {len(lost)} have lost their disks.",
            evidence,
            (raft(seen, "recover"),),
            "docs/operations.md#lost-quorum",
        )
        return
    pods = [names.member_name(one) for one in away]
    yield Finding(
        "QuorumUncertain",
        f"No leader has a quorum: {needed} of {len(voters)} voters must answer each other, and still can.",
        evidence,
        tuple(on(seen, f"describe pod {pod}") for pod in pods) or (on(seen, f"logs {seen.name}-0 --since=10m"),),
        "docs/runbook.md#oarlocknoleader",
    )


def lost_disk(seen: ObservedCluster, node_id: str) -> str:
    """Why this member's disk is lost for certain; empty while nothing proves it. Silence proves nothing."""
    pod = names.member_name(node_id)
    said, claim = seen.statuses.get(pod), seen.claim(pod)
    if said is not None and said.node_id != node_id and said.state in _USELESS:
        return f"{said.node_id} answers in its place, and is {said.state.value}"
    if said is not None and said.state in (State.CORRUPT, State.STALE):
        return f"it is {said.state.value}. {said.reason}".rstrip(". ")
    if said is None and claim is None and "persistentvolumeclaims" not in seen.denied:
        return f"its volume claim data-{pod} is gone"
    return ""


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
        return "it does not answer"
    return why_absent(seen.pod(pod)) or seen.silent.get(pod, "") or "it does not answer"


def states(seen: ObservedCluster) -> Iterator[Finding]:
    """The leader compares the members' states at equal places of the log."""
    peers = seen.leader.peers if seen.leader is not None else {}
    if wrong := sorted(one for one, peer in peers.items() if peer.diverged):
        yield Finding(
            "StatesDiffer",
            f"Members hold different states: that of {', '.join(wrong)} is not the leader's.",
            "They have applied the same log. While nobody knows which one is right, nothing is repaired.",
            (raft(seen, "pause"),),
            "docs/runbook.md#states-that-differ",
        )


def contact(seen: ObservedCluster) -> Iterator[Finding]:
    """Voters without which the cluster goes on."""
    if seen.leader is None:
        return
    for one in seen.voters():
        pod = names.member_name(one)
        said, peer = seen.statuses.get(pod), seen.leader.peers.get(one)
        age = peer.contact_age_seconds if peer is not None else None
        if why := lost_disk(seen, one):
            pass
        elif "pods" not in seen.denied and why_absent(seen.pod(pod)):
            continue  # what is said of pods explains it
        elif why := _absence(seen, one):
            pass
        elif said is not None and said.state is State.ISOLATED:
            why = f"it hears no leader. {said.reason}".rstrip(". ")
        elif one != seen.leader.node_id and age is not None and age > CONTACT_SECONDS:
            why = f"the leader has not heard from it for {age:.0f} s, though it runs: look at the network between them"
        else:
            continue
        yield Finding(
            "MemberAway",
            f"{one} does not take part.",
            why,
            (on(seen, f"describe pod {pod}"), on(seen, f"logs {pod} --since=10m")),
            "docs/runbook.md#oarlockmemberdown",
        )


def disks(seen: ObservedCluster) -> Iterator[Finding]:
    """Members that are short of space, or whose disk fails."""
    short = [pod for pod, one in seen.statuses.items() if one.storage.low_on_space]
    if short:
        free = ", ".join(
            f"{pod} has {seen.statuses[pod].storage.free_bytes / 2**20:.0f} MiB left" for pod in sorted(short)
        )
        patch = f'{{"spec":{{"storage":{{"size":"{twice(seen)}"}}}}}}'
        yield Finding(
            "DiskFull",
            "Disks are short of space. Once a majority is, writes are refused, but for deletes.",
            free,
            (on(seen, f"patch raft/{seen.name} --type=merge -p '{patch}'"),),
            "docs/runbook.md#oarlockdiskfillingup",
        )
    for pod, one in sorted(seen.statuses.items()):
        if not one.storage.healthy and pod not in short:
            why = one.storage.failure or "it gives no reason"
            look = on(seen, f"logs {pod} --since=10m")
            yield Finding("DiskFails", f"The disk of {pod} fails.", why, (look,), "docs/runbook.md#log-events")


def twice(seen: ObservedCluster) -> str:
    """Double the size that the spec asks for."""
    size = str((seen.cluster["spec"].get("storage") or {}).get("size", "10Gi"))
    number = size.rstrip("KMGTPEkmi")
    return f"{(Decimal(number) * 2).normalize():f}{size[len(number) :]}"


def certificates(seen: ObservedCluster) -> Iterator[Finding]:
    """Those that end within two weeks: by then the operator, or cert-manager, should have renewed them."""
    ends = {
        pod: datetime.fromisoformat(one.certificate.expires_at) for pod, one in seen.statuses.items() if one.certificate
    }
    soon = {pod: end for pod, end in ends.items() if end - seen.now < SOON}
    if soon:
        first = min(soon.values())
        secret = ((seen.cluster["spec"].get("tls") or {}).get("secretName")) or names.certificate_secret(seen.name)
        yield Finding(
            "CertificateExpires",
            f"The certificate of {', '.join(sorted(soon))} {'has ended' if first < seen.now else 'ends soon'}.",
            f"It is valid until {first:%Y-%m-%d %H:%M} UTC. After that nobody connects to these members.",
            (on(seen, f"describe secret {secret}"), on(seen, f"describe raft/{seen.name}")),
            "docs/runbook.md#oarlockcertificateexpires",
        )
