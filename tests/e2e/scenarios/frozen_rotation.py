"""The cluster token and the CA are rotated while one member's volume is frozen, and that member rejoins afterward."""

import time

import pytest
from tests.e2e.cluster import until
from tests.e2e.scenarios.impairments import hung_disk, service_calls
from tests.e2e.scenarios.tls import FILES_SECONDS, annotate, tls
from tests.e2e.shell import Shell

from oarlock_operator import names
from oarlock_operator.diagnosis.rotation import PATIENCE_SECONDS

pytestmark = pytest.mark.timeout(1800)


def identify_processes(cluster):
    members = {(member["nodeID"], member["restarts"]) for member in cluster.get()["status"]["members"]}
    return members, {pod["metadata"]["uid"] for pod in cluster.pods()}


def check_only_the_disk_is_blamed(cluster, pod, shell):
    assert cluster.member(pod).get("fault") == "BlockedByDisk"
    report = " ".join(shell.run(f"kubectl raft doctor {cluster.name}").stdout.split())
    for text in (cluster.condition("Degraded")[1], report):
        assert "hung disk" in text or "disk hangs" in text, text
        assert not any(word in text for word in ("Isolated", "NetworkPolicy", "network between")), text


def test_both_rotations_finish_beside_a_frozen_volume(found, tmp_path):
    cluster = found("frozen")
    pod = max(cluster.ready_pods().keys() - {cluster.get()["status"]["leader"]})
    shell, access, before = Shell(cluster.kube, tmp_path), cluster.access(), identify_processes(cluster)

    def has_rejoined():
        return cluster.member(pod).get("state") == "Participating" and cluster.condition("Degraded")[0] == "False"

    with service_calls(access, pause_seconds=1) as calls:  # A member blocks only when it writes.
        with hung_disk(cluster, pod, tmp_path / "mounted"):
            frozen_at = time.monotonic()
            until("the member is blocked", lambda: cluster.member(pod).get("fault") == "BlockedByDisk", 180)
            check_only_the_disk_is_blamed(cluster, pod, shell)

            annotate(cluster, f"{names.ROTATE_ANNOTATION}=1")
            annotate(cluster, f"{names.ROTATE_CA_ANNOTATION}=1")
            until("a new CA is published", lambda: tls(cluster, "nextAuthority"), 60)
            new_ca = tls(cluster, "nextAuthority")
            annotate(cluster, f"{names.TRUSTED_ANNOTATION}={new_ca}")
            until("the new CA signs", lambda: tls(cluster, "authority") == new_ca, PATIENCE_SECONDS + FILES_SECONDS, 2)
            assert time.monotonic() - frozen_at > PATIENCE_SECONDS
            access.context.load_verify_locations(cadata=cluster.access().authorities)  # The clients load the new CA.
            until("the token is rotated", lambda: cluster.get()["status"].get("rotateToken") == "1", FILES_SECONDS, 2)
            rotated_at = time.monotonic()
            print(f"Both rotations had finished {rotated_at - frozen_at:.0f} s after the freeze.")

            until(
                "a write", lambda: any(ok and (verb, at > rotated_at) == ("PUT", True) for verb, at, _, ok in calls), 30
            )
            check_only_the_disk_is_blamed(cluster, pod, shell)
        until("the member has rejoined", has_rejoined, FILES_SECONDS, 2)
    cluster.wait_members(3, 60)
    assert identify_processes(cluster) == before
    assert "fault" not in cluster.member(pod)
