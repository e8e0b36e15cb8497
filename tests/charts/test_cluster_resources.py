"""Renders the users, backups and PodMonitor of the cluster chart with real Helm."""

from dataclasses import replace
from typing import Any

import pytest
from tests.charts.rendering import (
    CLUSTER,
    MONITORING,
    OPERATOR,
    PRODUCTION,
    REFUSED,
    Object,
    manifests,
    notes,
    restricted,
    run,
    sets,
)
from tests.operator.builders import NAME, world

from oarlock_operator import names
from oarlock_operator.api.backup import ScheduleSpec
from oarlock_operator.api.pod import _RESERVED
from oarlock_operator.api.spec import Spec
from oarlock_operator.api.user import UserSpec
from oarlock_operator.archiver.deployment import build_deployment
from oarlock_operator.label_selectors import selects

AUTH = {"auth": {"enabled": True}}
DAILY = {"schedule": "@daily"}
BUCKET = {"s3": {"bucket": "backups", "checksums": False}}


def example(release: str = "db", **values: Any) -> dict[str, Object]:
    return manifests(CLUSTER, "-f", PRODUCTION, "--api-versions", MONITORING, release=release, **values)


def binding_job(**values: Any) -> Object:
    (job,) = (made for made in example(**values).values() if made["kind"] == "Job")
    return job


def test_every_field_of_a_user_reaches_its_spec() -> None:
    fields = {"read": [""], "write": ["a/"], "lock": ["b/"], "call": ["*"], "clientCertificate": True}
    needed = {
        "tls": {"mode": "Required", "userCertificates": True},
        "auth": {"enabled": True, "userNamespaces": ["team"]},
    }
    made = example(users__web=fields | {"name": "login", "namespace": "team"}, **needed)
    user = made["RaftUser/login"]
    assert user["metadata"]["namespace"] == "team"
    assert user["spec"] == fields | {"cluster": {"name": "db", "namespace": "ns"}}
    assert user["spec"].keys() == {field.alias for field in UserSpec.model_fields.values()}


def test_example_has_users_without_stating_tls_or_auth() -> None:
    made = example()
    assert not made["RaftCluster/db"]["spec"].keys() & {"tls", "auth"}
    assert "RaftUser/db-user-app" in made


def test_null_removes_a_user_or_the_schedule_but_an_empty_user_exists() -> None:
    made = example(users__app=None, users__admin={}, backupSchedule=None)
    resources = {key for key in made if key.startswith("Raft")}
    assert resources == {"RaftCluster/db", "RaftUser/db-user-admin", "RaftUser/db-user-reports"}


def test_every_field_of_the_schedule_reaches_its_spec() -> None:
    fields = DAILY | {
        "destination": BUCKET,
        "activeDeadlineSeconds": 60,
        "backoffLimit": 0,
        "serviceAccountName": "backups",
        "job": {"securityContext": {}},
        "timeZone": "Europe/Berlin",
        "suspend": False,
        "concurrencyPolicy": "Allow",
        "startingDeadlineSeconds": 10,
    }
    retention = {"keepLast": None, "maxAgeSeconds": 25_920_000}
    spec = manifests(CLUSTER, backupSchedule=fields | {"retention": retention})["RaftBackupSchedule/op"]["spec"]
    assert spec.keys() == {field.alias for field in ScheduleSpec.model_fields.values()}
    assert repr(spec.pop("retention")) == "{'maxAgeSeconds': 25920000}"
    assert spec == fields | {"cluster": {"name": "op"}}


def test_binding_job_is_scheduled_like_a_backup_job() -> None:
    members = {"nodeSelector": {"pool": "db"}, "priorityClassName": "high", "affinity": {"podAntiAffinity": {}}}
    job = binding_job(pod=members, job={"nodeSelector": {"a": "b"}}, backupSchedule__job={"nodeSelector": {"c": "d"}})
    pod = job["spec"]["template"]["spec"]
    assert restricted(pod)
    assert (pod["nodeSelector"], pod["priorityClassName"], pod.get("affinity")) == ({"c": "d"}, "high", None)
    assert job["metadata"]["name"] != binding_job()["metadata"]["name"], "a Job's Pod template is immutable"


def test_two_releases_share_no_object() -> None:
    assert not example("db").keys() & example("db-app").keys()


def test_only_one_monitor_selects_a_member() -> None:
    shared = manifests(OPERATOR, metrics__podMonitor="Always")["PodMonitor/op-oarlock-operator-members"]["spec"]
    made = example(pod__labels={"team": "shop"})
    own, label = made["PodMonitor/db-members"], {names.OWN_MONITOR_LABEL: "true"}
    assert made["RaftCluster/db"]["spec"]["pod"]["labels"] == {"team": "shop"} | label
    assert own["spec"]["selector"] == {"matchLabels": {names.CLUSTER_LABEL: "db"} | label}
    assert {"key": names.OWN_MONITOR_LABEL, "operator": "DoesNotExist"} in shared["selector"]["matchExpressions"]
    assert own["spec"]["podMetricsEndpoints"] == shared["podMetricsEndpoints"]
    assert own["metadata"]["labels"]["release"] == "kube-prometheus-stack"


@pytest.mark.parametrize("own_monitor", ["Always", "Never"])
def test_exactly_one_monitor_scrapes_the_archiver(own_monitor: str) -> None:
    archive = {"destination": {"s3": {"bucket": "backups"}}, "job": {"labels": {"team": "shop"}}}
    made = manifests(CLUSTER, release=NAME, archive=archive, metrics__podMonitor=own_monitor)
    cluster = replace(world().cluster, spec=Spec.model_validate(made[f"RaftCluster/{NAME}"]["spec"]))
    pod = build_deployment(replace(world(), cluster=cluster), "a:1", "", {}, None)["spec"]["template"]
    made |= manifests(OPERATOR, metrics__podMonitor="Always")
    monitors = [manifest["spec"] for manifest in made.values() if manifest["kind"] == "PodMonitor"]
    (monitor,) = (monitor for monitor in monitors if selects(monitor["selector"], pod["metadata"]["labels"]))
    assert monitor["podMetricsEndpoints"][0]["port"] == pod["spec"]["containers"][0]["ports"][0]["name"]


def test_monitor_needs_both_the_value_and_the_api() -> None:
    plain = manifests(CLUSTER)
    assert manifests(CLUSTER, "--api-versions", MONITORING) == plain
    assert manifests(CLUSTER, metrics__podMonitor="Auto") == plain
    assert "WARNING: No PodMonitor was created" in notes(CLUSTER, metrics__podMonitor="Auto")
    assert "PodMonitor/op-members" in manifests(CLUSTER, metrics__podMonitor="Always")


def test_notes_name_the_secrets_and_recommend_no_put_to_a_state_machine() -> None:
    text = notes(CLUSTER, users__web={}, pod__env=[{"name": "OARLOCK_MACHINE", "value": "seats:Seats"}], **AUTH)
    assert "ns/op-user-web" in text
    assert "oarlock put" not in text
    assert "If the image has a custom state machine" in notes(CLUSTER, image__repository="shop/seats")


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (
            {"users.web": {}, "tls": {"mode": "Required", "clientCA": {"secretName": "a"}}},
            "users requires auth.enabled",
        ),
        (AUTH | {"users.web.reed": [""]}, REFUSED),
        (AUTH | {"users.web.read": "a/"}, REFUSED),
        (AUTH | {"users.web.cluster.name": "other"}, REFUSED),
        (AUTH | {"users.Web_1": {}}, 'The key "Web_1" in users is invalid'),
        (AUTH | {"users.reports": {}, "name": "a" * 40}, "Set users.reports.name"),
        (AUTH | {"users": {"a": {}, "b": {"name": "db-user-a"}}}, "users.a and users.b both define"),
        (AUTH | {"users.web.namespace": "team"}, "Add that namespace to auth.userNamespaces"),
        (AUTH | {"users.web.clientCertificate": True, "tls.mode": "Required"}, "requires tls.userCertificates"),
        ({"backupSchedule": DAILY}, "backupSchedule has no destination"),
        ({"backupSchedule.destination": BUCKET}, "backupSchedule.schedule is required"),
        ({"backupSchedule.destination": BUCKET | {"persistentVolumeClaim": {"claimName": "a"}}}, REFUSED),
        ({"backupSchedule.destination.s3": {}}, REFUSED),
        ({"backupSchedule.retention.keepLast": 0}, REFUSED),
        ({"backupVolume.size": "large"}, REFUSED),
        ({"metrics.podMonitor": True}, REFUSED),
        ({"pod.env": [{"name": "OARLOCK_LOG_LEVEL"}]}, "pod.env must not set OARLOCK_LOG_LEVEL"),
        *(({"job.env": [{"name": name}]}, f"job.env must not set {name}") for name in _RESERVED["variable"]),
    ],
)
def test_invalid_values_are_rejected_with_their_cause(values: dict[str, Any], message: str) -> None:
    done = run("template", "db", CLUSTER, *sets(values))
    assert done.returncode != 0
    assert message in done.stderr
