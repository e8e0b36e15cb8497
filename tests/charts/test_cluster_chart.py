"""The chart of one RaftCluster by real Helm: what its values make, what they may not be, and what it says."""

import re
from pathlib import Path
from typing import Any

import pytest
from tests.charts.rendering import CLUSTER, REFUSED, manifests, notes, restricted, run, sets
from tests.operator.member_settings import extreme_settings

from oarlock.version import __version__
from oarlock_operator.api.spec import Spec, Tls

HOOK_KINDS = ("ServiceAccount", "Role", "RoleBinding", "Pod")


def cluster(release: str = "db", **values: Any) -> dict[str, Any]:
    made = manifests(CLUSTER, release=release, **values)
    (found,) = [m for m in made.values() if m["kind"] == "RaftCluster"]
    assert all(m["kind"] in HOOK_KINDS for m in made.values() if m is not found), "nothing else is made"
    return found


def spec(**values: Any) -> dict[str, Any]:
    made: dict[str, Any] = cluster(**values)["spec"]
    Spec.model_validate(made)
    return made


def test_lint_is_strict_and_clean() -> None:
    done = run("lint", "--strict", CLUSTER)
    assert done.returncode == 0, done.stdout + done.stderr


def test_default_values_render_a_minimal_spec() -> None:
    made = cluster()
    assert made["metadata"]["name"] == "db"
    assert made["metadata"]["annotations"] == {"oarlock.dev/tool-repository": "localhost/oarlock/node"}
    assert made["spec"] == {
        "storage": {"size": "10Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Retain"}},
    }


def test_replicas_is_rendered_only_if_the_value_is_set() -> None:
    """Else an upgrade after `kubectl scale` would be a conflict."""
    assert "replicas" not in spec()
    assert "replicas" not in spec(replicas=None)
    assert spec(replicas=5)["replicas"] == 5


@pytest.mark.parametrize(
    ("repository", "tag", "image"),
    [
        ("", "", None),
        ("", "9", "localhost/oarlock/node:9"),
        ("r.example/n", "", f"r.example/n:{__version__}"),
        ("r:5000/n", "9", "r:5000/n:9"),
    ],
)
def test_image_is_left_to_the_operator_unless_the_values_set_it(repository: str, tag: str, image: str | None) -> None:
    assert spec(image__repository=repository, image__tag=tag).get("image") == image
    made = manifests(CLUSTER, image__repository=repository, image__tag=tag)
    (container,) = made["Pod/op-helm-test"]["spec"]["containers"]
    assert container["image"] == (image or f"localhost/oarlock/node:{__version__}")
    annotations = made["RaftCluster/op"]["metadata"]["annotations"]
    assert annotations.get("oarlock.dev/keep-repository") == ("true" if tag and not repository else None)


def test_every_value_reaches_the_spec() -> None:
    """And every field of the spec can be reached: a field that is new there is missed here."""
    made = cluster(
        name="mine",
        replicas=3,
        image__tag="9",
        storage={
            "size": "20Gi",
            "storageClassName": "fast",
            "retention": {"whenDeleted": "Delete", "whenScaled": "Delete"},
        },
        resources={"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
        minReadySeconds=0,
        dnsCacheSeconds=0,
        **extreme_settings("maximum"),
        hibernated=True,
        commonLabels={"team": "a"},
        commonAnnotations={"owner": "b"},
        snapshots={"entries": 5000, "intervalSeconds": 600},
        auth={"enabled": False, "userNamespaces": ["team"]},
        tls={
            "mode": "Permissive",
            "secretName": "mine",
            "alternativeNames": ["a.example"],
            "opsPort": True,
            "userCertificates": True,
        },
        pod={"priorityClassName": "high"},
        service={"type": "LoadBalancer"},
        bootstrap={"restore": {"persistentVolumeClaim": {"claimName": "backups", "path": "one"}}},
        job={"priorityClassName": "low"},
        networkPolicy={"enabled": False, "clientsFrom": []},
        archive={"destination": {"s3": {"bucket": "backups"}}, "keep": "30d"},
        finalBackup="Required",
        finalBackupDestination={"persistentVolumeClaim": {"claimName": "backups"}},
        annotations={"oarlock.dev/paused": "true"},
    )
    assert made["metadata"]["name"] == "mine"
    assert made["metadata"]["annotations"]["oarlock.dev/paused"] == "true"
    assert made["spec"] == {
        "replicas": 3,
        "image": "localhost/oarlock/node:9",
        "storage": {
            "size": "20Gi",
            "storageClassName": "fast",
            "retention": {"whenDeleted": "Delete", "whenScaled": "Delete"},
        },
        "resources": {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
        "minReadySeconds": 0,
        "dnsCacheSeconds": 0,
        **extreme_settings("maximum"),
        "hibernated": True,
        "snapshots": {"entries": 5000, "intervalSeconds": 600},
        "auth": {"enabled": False, "userNamespaces": ["team"]},
        "tls": {
            "mode": "Permissive",
            "secretName": "mine",
            "alternativeNames": ["a.example"],
            "opsPort": True,
            "userCertificates": True,
        },
        "commonLabels": {"team": "a"},
        "commonAnnotations": {"owner": "b"},
        "pod": {"priorityClassName": "high"},
        "service": {"type": "LoadBalancer"},
        "bootstrap": {"restore": {"persistentVolumeClaim": {"claimName": "backups", "path": "one"}}},
        "job": {"priorityClassName": "low"},
        "networkPolicy": {"enabled": False, "clientsFrom": []},
        "archive": {"destination": {"s3": {"bucket": "backups"}}, "keep": "30d"},
        "finalBackup": "Required",
        "finalBackupDestination": {"persistentVolumeClaim": {"claimName": "backups"}},
    }
    assert made["spec"].keys() == {field.alias or name for name, field in Spec.model_fields.items()}
    Spec.model_validate(made["spec"])


def test_values_of_an_older_release_still_render() -> None:
    """`helm upgrade --reuse-values` brings them, without what is new."""
    assert "auth" not in spec(auth=None)


def test_false_and_all_are_rendered_as_in_earlier_releases() -> None:
    assert spec(etcdMetrics=False, hibernated=False, keepRevisions="all") == spec() | {
        "hibernated": False,
        "keepRevisions": "all",
    }


def test_heartbeat_too_near_the_election_timeout_is_rejected() -> None:
    assert spec(heartbeatIntervalMilliseconds=333)["heartbeatIntervalMilliseconds"] == 333
    assert "at most a third" in run("template", "db", CLUSTER, "--set", "heartbeatIntervalMilliseconds=334").stderr


def test_large_numbers_stay_integers() -> None:
    """Helm reads numbers as floats, and writes a million as 1e+06."""
    assert spec(snapshots={"entries": 10_000_000})["snapshots"] == {"entries": 10_000_000}
    assert [repr(spec(keepRevisions=number)["keepRevisions"]) for number in (0, 10_000_000)] == ["0", "10000000"]


@pytest.mark.parametrize("source", [{"secretName": "clients"}, {"configMapName": "clients", "key": "bundle.pem"}])
def test_client_ca_reaches_the_spec(source: dict[str, str]) -> None:
    assert spec(tls={"mode": "Required", "clientCA": source})["tls"]["clientCA"] == source


@pytest.mark.parametrize("mode", ["", "Off"])
def test_client_ca_without_tls_is_rejected_instead_of_ignored(mode: str) -> None:
    done = run("template", "db", CLUSTER, *sets({"tls": {"mode": mode, "clientCA": {"secretName": "clients"}}}))
    assert "tls.clientCA requires tls.mode" in done.stderr


TLS_VALUES = {
    "secretName": "mine",
    "alternativeNames": ["db.example.com"],
    "opsPort": True,
    "userCertificates": True,
    "clientCA": {"enabled": False},
}


@pytest.mark.parametrize(("key", "value"), TLS_VALUES.items())
def test_tls_value_without_a_mode_is_rejected_instead_of_dropped(key: str, value: Any) -> None:
    assert TLS_VALUES.keys() | {"mode"} == {field.alias for field in Tls.model_fields.values()}
    done = run("template", "db", CLUSTER, *sets({f"tls.{key}": value}))
    assert f"tls.{key} requires tls.mode. Set tls.mode to Required, or to Permissive" in done.stderr


def test_user_namespaces_without_auth_enabled_are_rejected_instead_of_dropped() -> None:
    done = run("template", "db", CLUSTER, "--set=auth.userNamespaces={billing}")
    assert "auth.userNamespaces requires auth.enabled. Set it to true" in done.stderr


def test_defaults_of_an_earlier_chart_are_accepted_without_a_mode() -> None:
    assert "tls" not in spec(tls={"opsPort": False, "userCertificates": False})


def test_protections_are_removed_only_by_explicit_values() -> None:
    assert spec(tls__mode="Required")["tls"] == {"mode": "Required"}
    policy = {"clientsFrom": [{"everyone": True}], "metricsFrom": [{"everyone": True}]}
    # With --reuse-values, the name of the CA is still in the values.
    tls = {"mode": "Off", "opsPort": False, "clientCA": {"secretName": "clients", "enabled": False}}
    made = spec(tls=tls, auth__enabled=False, networkPolicy=policy)
    assert made["tls"] == tls | {"clientCA": {"enabled": False}}
    assert (made["auth"], made["networkPolicy"]) == ({"enabled": False}, policy)


def test_empty_lists_of_sources_reach_the_spec() -> None:
    policy: dict[str, Any] = {"clientsFrom": [], "metricsFrom": []}
    assert spec(networkPolicy=policy)["networkPolicy"] == policy


def test_source_list_without_a_value_is_rejected(tmp_path: Path) -> None:
    """It is left behind by someone who comments out the last source."""
    (tmp_path / "values.yaml").write_text("networkPolicy:\n  clientsFrom:\n")
    done = run("template", "db", CLUSTER, "-f", tmp_path / "values.yaml")
    assert done.returncode != 0
    assert "clientsFrom" in done.stderr


WRONG = {
    "replicas=0": {"replicas": 0},
    "logLevel=trace": {"logLevel": "trace"},
    "an election timeout in seconds": {"electionTimeoutMilliseconds": 5},
    "keepRevisions=-1": {"keepRevisions": -1},
    "keepRevisions=some": {"keepRevisions": "some"},
    "two client CAs": {"tls": {"mode": "Required", "clientCA": {"secretName": "a", "configMapName": "b"}}},
    "a client CA without a name": {"tls": {"mode": "Required", "clientCA": {"key": "ca.crt"}}},
    "an enabled client CA without a name": {"tls": {"mode": "Required", "clientCA": {"enabled": True}}},
    "everyone: false": {"networkPolicy": {"clientsFrom": [{"everyone": False}]}},
    "replicas=-1": {"replicas": -1},
    "replicas=10": {"replicas": 10},
    "replicas as a string": {"replicas": "3"},
    "half a replica": {"replicas": 2.5},
    "an unknown value": {"replica": 3},
    "an unknown value below": {"storage__sise": "1Gi"},
    "size: banana": {"storage__size": "banana"},
    "size: integer": {"storage__size": 10},
    "size: 0": {"storage__size": "0Gi"},
    "size: negative": {"storage__size": "-1Gi"},
    "size: empty": {"storage__size": ""},
    "retention": {"storage__retention__whenDeleted": "Keep"},
    "name with dots": {"name": "a.b"},
    "name of 41": {"name": "a" * 41},
    "name with a digit first": {"name": "1a"},
    "too few entries": {"snapshots__entries": 99},
    "too often": {"snapshots__intervalSeconds": 29},
    "an annotation that is no string": {"annotations": {"oarlock.dev/paused": True}},
    "resources: banana": {"resources": {"requests": {"cpu": "banana"}}},
    "resources: misspelt": {"resources": {"request": {"cpu": "1"}}},
    "image as a string": {"image": "oarlock/node:1"},
}


@pytest.mark.parametrize("values", WRONG.values(), ids=WRONG.keys())
def test_invalid_values_are_rejected_by_the_schema(values: dict[str, Any]) -> None:
    done = run("template", "db", CLUSTER, *sets(values))
    assert done.returncode != 0
    assert REFUSED in done.stderr


@pytest.mark.parametrize("release", ["a" * 41, "1st", "a.b"])
def test_release_name_that_is_not_a_valid_cluster_name_requires_the_name_value(release: str) -> None:
    done = run("template", release, CLUSTER)
    assert done.returncode != 0
    assert "Use --set name=NAME" in done.stderr
    assert cluster(release=release, name="good")["metadata"]["name"] == "good"


def test_the_helm_test_may_read_its_cluster_and_its_credentials_and_nothing_else() -> None:
    made = manifests(CLUSTER, release="db", name="mine", test__image="r/x:1", test__pullSecrets=[{"name": "s"}])
    hooks = {m["kind"]: m for m in made.values() if m["kind"] != "RaftCluster"}
    assert set(hooks) == set(HOOK_KINDS)
    for hook in hooks.values():
        assert hook["metadata"]["annotations"]["helm.sh/hook"] == "test"
        assert hook["metadata"]["annotations"]["helm.sh/hook-delete-policy"] == "before-hook-creation,hook-succeeded"
        before = hook["kind"] != "Pod"
        assert hook["metadata"]["annotations"].get("helm.sh/hook-weight") == ("-1" if before else None)
    assert hooks["Role"]["rules"] == [
        {"apiGroups": ["oarlock.dev"], "resources": ["raftclusters"], "resourceNames": ["mine"], "verbs": ["get"]},
        {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["mine-ca"], "verbs": ["get"]},
        {"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine-client-admin"], "verbs": ["get"]},
    ]
    pod = hooks["Pod"]["spec"]
    assert restricted(pod)
    assert pod["imagePullSecrets"] == [{"name": "s"}]
    (container,) = pod["containers"]
    assert container["image"] == "r/x:1"
    assert container["args"] == ["ns", "mine"]
    compile(container["command"][2], "writes.py", "exec")


def test_helm_test_and_notes_do_not_depend_on_the_security_values() -> None:
    """An existing cluster can have protections that the values omit, and lack those of a new cluster."""
    for values in ({"tls__mode": "Off", "auth__enabled": False}, {"tls__mode": "Required", "auth__enabled": True}):
        assert manifests(CLUSTER, **values)["Pod/op-helm-test"] == manifests(CLUSTER)["Pod/op-helm-test"]
        assert notes(CLUSTER, **values) == notes(CLUSTER)


def test_notes_fit_the_values() -> None:
    plain = notes(CLUSTER, release="db")
    for line in (
        "kubectl -n ns wait raftcluster/db --for=condition=Available",
        "helm -n ns test db",
        "kubectl -n ns exec db-0 -- oarlock put greeting hello\n",
        "kubectl -n ns scale raftcluster db --replicas=5",
        "keeps the volumes (data-db-N)",
    ):
        assert line in plain
    assert "WARNING" not in plain

    owned = notes(CLUSTER, release="db", name="mine", replicas=3)
    assert "kubectl -n ns scale" not in owned
    assert "helm -n ns upgrade db CHART --reuse-values --set replicas=5" in owned
    assert "raftcluster/mine" in owned
    assert "WARNING" not in owned


@pytest.mark.parametrize(
    ("values", "warning"),
    [
        ({"replicas": 1}, "A single member tolerates no failure"),
        ({"replicas": 2}, "2 members tolerate no more failures than 1"),
        ({"replicas": 4}, "4 members tolerate no more failures than 3"),
        ({"storage__retention__whenDeleted": "Delete"}, "deletes the volumes"),
        ({"networkPolicy": {"enabled": False, "clientsFrom": []}}, "clientsFrom and metricsFrom restrict nothing"),
        ({"annotations": {"oarlock.dev/paused": "true"}}, "The cluster is paused"),
    ],
)
def test_notes_warn_about_risky_values(values: dict[str, Any], warning: str) -> None:
    text = notes(CLUSTER, release="db", **values)
    (found,) = re.findall(r"WARNING: (.*)", text)
    assert warning in found


def test_helm_test_mounts_the_client_certificate() -> None:
    pod = manifests(CLUSTER, test__certificateSecretName="mine")["Pod/op-helm-test"]["spec"]
    assert {"name": "certificate", "secret": {"secretName": "mine", "optional": True}} in pod["volumes"]
    assert {"name": "certificate", "mountPath": "/certificate", "readOnly": True} in pod["containers"][0][
        "volumeMounts"
    ]


def test_helm_test_pod_uses_the_scheduling_and_pull_secrets_of_the_members() -> None:
    """Else `helm test` would fail on the Nodes, and from the registry, that `pod` is about."""
    pod = {
        "imagePullSecrets": [{"name": "registry"}],
        "nodeSelector": {"disk": "fast"},
        "tolerations": [{"key": "db", "operator": "Exists"}],
    }
    made = manifests(CLUSTER, pod=pod)
    assert made["Pod/op-helm-test"]["spec"].items() >= pod.items()
    assert made["RaftCluster/op"]["spec"]["pod"] == pod


@pytest.mark.parametrize("given", ["Off", False])
def test_tls_mode_off_stays_a_string(given: str | bool) -> None:
    """YAML reads an unquoted Off as false, in the rendered manifest and in a file of values."""
    assert spec(tls={"mode": given})["tls"]["mode"] == "Off"
