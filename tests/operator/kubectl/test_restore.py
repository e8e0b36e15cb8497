"""`kubectl raft restore`, over a namespace that is a few objects: what it deletes, makes and follows."""

import json
import pathlib
import tempfile
from typing import Any

import pytest
from tests.operator.kubectl.support import AVAILABLE, entry
from typer.testing import CliRunner, Result

from oarlock.cli.output import CommandError
from oarlock_kubectl import recover
from oarlock_kubectl.app import app
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, FoundObjects
from oarlock_kubectl.listing_pod import ListingPod, StoreListing, build_pod
from oarlock_kubectl.restore import command, replacement
from oarlock_kubectl.restore.source import locate_stored_backup
from oarlock_kubectl.store_options import parse_location
from oarlock_operator import names
from oarlock_operator.api.spec import Spec
from oarlock_operator.backups.job_protocol import Rehearsal

S3 = {"bucket": "backups", "prefix": "raft", "endpoint": "https://minio.example.com", "credentialsSecretName": "s3"}
SPEC = {"replicas": 5, "storage": {"size": "20Gi"}, "tls": {"secretName": "three-tls"}, "hibernated": True}


def backup(status: str = "True", location: str = "s3://backups/raft/three/20261221T013000Z-1a2b3c4d") -> dict[str, Any]:
    condition = {"type": "Succeeded", "status": status, "reason": "StorageFailed", "message": "It is full."}
    spec = {"cluster": {"name": "three"}, "destination": {"s3": S3}, "serviceAccountName": "writer"}
    return {"metadata": {"name": "one"}, "spec": spec, "status": {"location": location, "conditions": [condition]}}


class Namespace:
    """As `kubectl` shows it. What is deleted is there for one more look; a cluster that begins with a backup serves."""

    def __init__(self, *clusters: str, claims: tuple[str, ...] = ()):
        self.clusters = {name: self._cluster(name, SPEC, "old") for name in clusters}
        self.claims, self.done, self.going = list(claims), list[str](), set[str]()
        self.outcome, self.cleaned = "Restored", list[str]()
        self.late = ""  # a claim that a StatefulSet makes anew in its last moment

    @staticmethod
    def _cluster(name: str, spec: Any, uid: str) -> dict[str, Any]:
        annotations = {names.PAUSED_ANNOTATION: "true", "team": "a"}
        meta = {"name": name, "namespace": "here", "uid": uid, "annotations": annotations}
        return {"kind": names.KIND, "metadata": meta, "spec": spec, "status": {}}

    def get(self, kind: str, *what: str) -> FoundObjects:
        if kind == BACKUPS:
            return FoundObjects((backup(),) if what[0] in ("one", "three-new") else ())
        if kind != CLUSTERS:
            claims = [{"kind": "PersistentVolumeClaim", "metadata": {"name": one}} for one in self.claims]
            for one in claims:
                one["metadata"] |= {"deletionTimestamp": "now"} if one["metadata"]["name"] in self.going else {}
            self.claims = [one for one in self.claims if one not in self.going]
            if "three" not in self.clusters and self.late:
                self.claims, self.late = [*self.claims, self.late], ""
            return FoundObjects(tuple(claims))
        found = FoundObjects(tuple(json.loads(json.dumps(one)) for name, one in self.clusters.items() if name in what))
        for name in what:
            if name in self.going:
                del self.clusters[name]
                self.going.discard(name)
            elif name in self.clusters and "restore" in self.clusters[name]["spec"].get("bootstrap", {}):
                condition = {
                    "reason": self.outcome,
                    "message": "It cannot be read.",
                    "keys": 3,
                    "location": "s3://here",
                }
                if not self.clusters[name]["status"]:  # its members may serve before the operator knows the result
                    condition = {"reason": "Restoring", "message": "The Job restores."}
                conditions = [AVAILABLE] if self.outcome == "Restored" else []
                self.clusters[name]["status"] = {"restore": condition, "conditions": conditions, "clusterID": "c"}
                self.clusters[name]["status"]["knownRevision"] = 1_000_000
        return found

    def change(self, verb: str, *what: str) -> None:
        if "--type=json" in what:
            self.cleaned.append(what[0].rpartition("/")[2])
            return
        if verb == "patch":
            self.done.append(what[-1])
            return
        assert verb == "delete"
        (file,) = kept()
        assert json.loads(file.read_text())["metadata"]["namespace"] == "here", "nothing says how to go on"
        gone = [one.rpartition("/")[2] for one in what if not one.startswith("--") and one != "persistentvolumeclaims"]
        self.done += [f"delete {one}" for one in gone]
        self.going |= set(gone)

    def create(self, manifest: dict[str, Any], *options: str) -> dict[str, Any]:
        if options:
            return manifest
        if manifest["kind"] == names.BACKUP_KIND:
            assert manifest["spec"]["destination"] == {"s3": S3}
            self.done.append("back up")
            return {"metadata": {"name": "three-new"}}
        name = manifest["metadata"]["name"]
        assert name not in self.clusters
        assert not self.claims, "it would wait for ever"
        self.done.append(f"create {name}")
        self.clusters[name] = self._cluster(name, manifest["spec"], "new") | {"made": manifest}
        return self.clusters[name]


def kept() -> list[pathlib.Path]:
    return list(pathlib.Path(tempfile.gettempdir()).glob("three-*.json"))


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    for module in (recover, replacement):
        monkeypatch.setattr(module, "PAUSE_SECONDS", 0.0)


def run(monkeypatch: pytest.MonkeyPatch, namespace: Namespace, *arguments: str) -> Result:
    monkeypatch.setattr(command, "connect", lambda *_: namespace)
    return CliRunner().invoke(app, ["restore", *arguments, "-o", "json"])


def test_restored_copy_gets_the_size_of_the_original_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    there = Namespace("three")
    done = run(monkeypatch, there, "copy", "--from", "one", "--prefix", "app/", "--keep-tokens")
    assert done.exit_code == 0, done.output
    assert there.done == ["create copy"]
    spec = there.clusters["copy"]["spec"]
    wanted = spec.pop("bootstrap")["restore"]
    assert spec == {"replicas": 5, "storage": {"size": "20Gi"}, "tls": {}}, "a certificate is another cluster's"
    assert (wanted["keyPrefix"], wanted["keepTokens"], wanted["serviceAccountName"]) == ("app/", True, "writer")
    assert wanted["s3"] == {**S3, "prefix": "raft/three/20261221T013000Z-1a2b3c4d"}
    assert json.loads(done.stdout)["keys"] == 3


def test_existing_cluster_and_volumes_are_deleted_only_after_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    there = Namespace("three", claims=("data-three-0",))
    there.late = "data-three-1"
    for arguments, message in ((("one",), "add --yes"), (("pvc://backups/no/such", "--yes"), "no RaftBackup")):
        done = run(monkeypatch, there, "three", "--from", *arguments)
        assert done.exit_code != 0
        assert message in " ".join(done.output.split())
        assert there.done == []
    done = run(monkeypatch, there, "three", "--from", "one", "--yes")
    assert done.exit_code == 0, done.output
    assert there.done == ["delete three", "delete data-three-0", "delete data-three-1", "create three"]
    made = there.clusters["three"]["made"]
    assert made["spec"]["tls"] == SPEC["tls"]
    assert "hibernated" not in made["spec"], "it would never begin"
    assert made["metadata"]["annotations"] == {"team": "a"}
    assert not kept()


@pytest.mark.parametrize(
    ("policy", "held", "status", "done"),
    [
        ("Required", True, "False", ['{"spec": {"finalBackup": "None"}}']),  # its deletion would wait for ever
        ("Required", True, "True", []),  # which the operator sees to
        ("Required", False, "True", ["back up"]),  # it was paused when this was asked for, and nothing holds it
        ("None", False, "True", ["back up"]),
        ("None", False, "False", []),
    ],
)
def test_available_cluster_gets_its_final_backup_before_it_is_replaced(
    monkeypatch: pytest.MonkeyPatch, policy: str, held: bool, status: str, done: list[str]
) -> None:
    there = Namespace("three")
    there.clusters["three"]["spec"] = {"finalBackup": policy}
    there.clusters["three"]["metadata"]["finalizers"] = [names.FINAL_FINALIZER] if held else []
    there.clusters["three"]["status"] = {"conditions": [{**AVAILABLE, "status": status}]}
    result = run(monkeypatch, there, "three", "--from", "one", "--yes")
    assert result.exit_code == 0
    assert ("stop your applications first" in result.stderr) == (status == "True")
    assert there.done == [*done, "delete three", "create three"]
    assert there.clusters["three"]["spec"]["finalBackup"] == policy, "the new one asks for it again"


def test_interrupted_restore_points_to_the_saved_manifest_of_the_old_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a file has it, once the old RaftCluster is gone."""
    there = Namespace()
    file = pathlib.Path(tempfile.gettempdir()) / "three-abcd1234.json"
    file.write_text("{}")
    done = run(monkeypatch, there, "three", "--from", "one", "--yes")
    assert (done.exit_code, there.done) == (1, [])
    assert f"kubectl create -f {file}" in done.output
    file.unlink()
    assert run(monkeypatch, there, "three", "--from", "one", "--yes").exit_code == 0


def test_nothing_is_deleted_if_the_backup_disappears_during_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Retention may delete it while a person thinks about the question."""
    there, looks = (
        Namespace("three"),
        iter([backup(), {**backup(), "metadata": {"name": "one", "deletionTimestamp": "now"}}]),
    )
    get = there.get
    monkeypatch.setattr(
        there, "get", lambda kind, *what: FoundObjects((next(looks),)) if kind == BACKUPS else get(kind, *what)
    )
    done = run(monkeypatch, there, "three", "--from", "one", "--yes")
    assert (done.exit_code, there.done) == (1, [])


def test_restore_continues_if_the_old_cluster_is_deleted_during_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    there = Namespace("three")
    monkeypatch.setattr(replacement, "_confirm", lambda *_, **__: there.clusters.clear())
    assert run(monkeypatch, there, "three", "--from", "one", "--yes").exit_code == 0
    assert there.done == ["create three"]


def test_repeated_command_follows_the_restore_that_is_already_in_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    there = Namespace()
    there.outcome = "RestoreFailed"
    done = run(monkeypatch, there, "three", "--from", "one")
    assert (done.exit_code, there.done, there.cleaned) == (1, ["create three"], [])
    there.clusters["three"]["status"] = {"restore": {"reason": "RestoreFailed", "message": "It cannot be read."}}
    there.outcome = "Restored"
    assert run(monkeypatch, there, "three", "--from", "one").exit_code == 0
    assert there.done == ["create three"]
    assert there.cleaned == ["three"]


def test_failed_backups_and_invalid_locations_are_rejected() -> None:
    with pytest.raises(CommandError, match=r"not a complete backup. StorageFailed: It is full"):
        locate_stored_backup(backup("False"))
    for wrong in ("pvc://backups", "file:///a/b", "s3:///a"):
        with pytest.raises(CommandError, match="not the location of a backup"):
            parse_location(wrong, {})
    location = {"claimName": "backups", "path": "raft/three/1"}
    assert parse_location("pvc://backups/raft/three/1/", {"region": ""}) == {"persistentVolumeClaim": location}
    assert parse_location("s3://b/c", {"region": "", "endpoint": "e"}) == {
        "s3": {"bucket": "b", "prefix": "c", "endpoint": "e"}
    }


@pytest.mark.parametrize("observed", [1, 0], ids=["reconciled", "no-operator"])
def test_a_restore_in_place_keeps_the_ca(monkeypatch: pytest.MonkeyPatch, observed: int) -> None:
    monkeypatch.setattr(replacement, "OPERATOR_SECONDS", 5.0 * observed)
    there = Namespace("three", claims=("data-three-0",))
    old = there.clusters["three"]
    old["spec"] = {"storage": {"retention": {"whenDeleted": "Delete"}}}
    old["metadata"] |= {"generation": 1, "annotations": {}}
    old["status"] = {"observedGeneration": observed, "security": {"tls": {"mode": "Required"}}}
    done = run(monkeypatch, there, "three", "--from", "one", "--yes")
    assert done.exit_code == 0, done.output
    assert there.done[:2] == ['{"spec": {"storage": {"retention": {"whenDeleted": "Retain"}}}}', "delete three"]
    assert there.clusters["three"]["spec"]["storage"]["retention"]["whenDeleted"] == "Delete"
    assert ("its CA is replaced" in " ".join(done.output.split())) == (not observed)


@pytest.mark.parametrize("access_rights", [False, True])
def test_backup_shows_whether_a_cluster_without_spec_auth_required_tokens(
    monkeypatch: pytest.MonkeyPatch, access_rights: bool
) -> None:
    stored = entry(1, access_rights=access_rights).model_copy(update={"directory": ""})
    monkeypatch.setattr(ListingPod, "list", lambda *_: StoreListing("here", [stored]))
    done = run(monkeypatch, Namespace("three"), "three", "--from", "one", "--dry-run")
    assert json.loads(done.stdout)["spec"]["auth"] == {"enabled": access_rights}


def test_retained_volumes_keep_a_deleted_cluster_secure(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = entry(1, spec={}, access_rights=False).model_copy(update={"directory": ""})
    monkeypatch.setattr(ListingPod, "list", lambda *_: StoreListing("here", [stored]))
    there, record = Namespace(), {"tls": {"mode": "Required"}, "auth": {"enabled": True}}
    claims = FoundObjects(({"metadata": {"annotations": {names.SECURITY_ANNOTATION: json.dumps(record)}}},))
    get = there.get
    monkeypatch.setattr(there, "get", lambda kind, *what: claims if "claims" in kind else get(kind, *what))
    spec = json.loads(run(monkeypatch, there, "three", "--from", "one", "--dry-run").stdout)["spec"]
    assert (spec["tls"]["mode"], spec["auth"]["enabled"]) == ("Required", True)


def test_nothing_is_deleted_for_a_record_whose_stored_backup_has_expired(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ListingPod, "list", lambda *_: StoreListing("here", []))
    there = Namespace("three", claims=("data-three-0",))
    done = run(monkeypatch, there, "three", "--from", "one", "--yes")
    assert "no backup at that location" in " ".join(done.output.split())
    assert there.done == []


@pytest.mark.parametrize(
    ("name", "known", "options", "expected"),
    [
        ("three", 2 * 10**15, ["--min-revision", "9"], {"minRevision": 2 * 10**15}),
        ("three", 10**6, ["--bump-revision", "5"], {"bumpRevision": 5, "minRevision": 10**6}),
        ("three", 10**6, [], {"minRevision": 10**6}),
        ("copy", 2 * 10**15, ["--min-revision", "9"], {"minRevision": 9}),
    ],
)
def test_restore_in_place_exceeds_the_known_revision(
    monkeypatch: pytest.MonkeyPatch, name: str, known: int, options: list[str], expected: dict[str, int]
) -> None:
    there = Namespace("three")
    there.clusters["three"]["status"] = {"knownRevision": known}
    done = run(monkeypatch, there, name, "--from", "one", "--yes", *options)
    assert done.exit_code == 0, done.output
    wanted = there.clusters[name]["spec"]["bootstrap"]["restore"]
    assert {field: value for field, value in wanted.items() if field.endswith("Revision")} == expected
    # The fake restore's revision is below the clock's scale, as with an image of an earlier release.
    assert "restore again with --min-revision" in " ".join(done.output.split())


# ---- archives

MOMENT = "2026-01-01T00:00:00.000Z"


class ArchivedNamespace(Namespace):
    """Has the available cluster `three`, and simulates the Pod that replays its archive."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, fault: str = ""):
        super().__init__("three", claims=("data-three-0",))
        self.fault, self.targets = fault, list[Any]()
        archiving = AVAILABLE | {"type": "Archiving", "status": str(fault != "not being archived")}
        spec, status = {"archive": {"destination": {"s3": S3}}}, {"conditions": [AVAILABLE, archiving]}
        self.clusters["three"] |= {"spec": spec, "status": status | {"knownRevision": 10**13}}
        monkeypatch.setattr(ListingPod, "rehearse", self.rehearse)

    def rehearse(self, restore: Any, spec: Spec) -> Rehearsal:
        if self.fault == "damaged":
            raise CommandError("a chunk is damaged", reason="not_restorable")
        self.targets.append(restore["target"])
        first = 8 if self.fault == "removed from the archive" and restore["target"] is None else 1
        span = {"start": {"revision": first, "time": MOMENT}, "end": {"revision": 9, "time": MOMENT}}
        timeline = {"timeline": "a", "ranges": [span], "gaps": [], "bases": 1, "size_bytes": 1, "encrypted": False}
        point = {"timeline": "a", "index": 7, "revision": 7, "time": MOMENT, "access_rights": False}
        return Rehearsal.model_validate({"listing": {"location": "", "timelines": [timeline]}, "point": point})


def test_restore_in_place_uses_exactly_the_rehearsed_point(monkeypatch: pytest.MonkeyPatch) -> None:
    there = ArchivedNamespace(monkeypatch)
    result = run(monkeypatch, there, "three", "--time", "10m ago", "--yes")
    assert there.done == ["delete three", "delete data-three-0", "create three"], result.output
    spec = there.clusters["three"]["spec"]
    restore = spec["bootstrap"]["restore"]
    assert restore["target"] == {"time": there.targets[0]["time"], "timeline": "a"}
    assert restore["target"]["time"].endswith("Z")
    assert (restore["minRevision"], restore["s3"], "archive" in spec) == (10**13, S3, True)
    assert (spec["tls"], spec["auth"]) == ({"mode": "Off"}, {"enabled": False}), "the replay shows an open cluster"


@pytest.mark.parametrize("fault", ["damaged", "removed from the archive", "not being archived"])
def test_restore_from_an_archive_deletes_nothing_without_proof(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    there = ArchivedNamespace(monkeypatch, fault)
    result = run(monkeypatch, there, "three", "--latest", "--yes")
    assert (result.exit_code, there.done) == (1, [])
    assert fault in result.output


def test_copy_does_not_inherit_the_archive(monkeypatch: pytest.MonkeyPatch) -> None:
    there = ArchivedNamespace(monkeypatch)
    there.claims = []
    result = run(monkeypatch, there, "copy", "--archive", "three", "--revision", "0")
    assert (result.exit_code, "from the archive" in result.output, "--min-revision" in result.output) == (
        0,
        True,
        False,
    )
    assert list(there.clusters["copy"]["spec"]) == ["bootstrap"]
    assert there.targets == [{"revision": 0}]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "one of --time"),
        ("--latest --revision 0", "one of --time"),
        ("--time 2027-01-31T14:05", "ambiguous"),
        ("--from one --revision 0", "with --archive"),
        ("--latest --credentials s3", "require a URL"),
        ("--latest --archive other", "no RaftCluster other"),
    ],
)
def test_unclear_point_is_rejected(monkeypatch: pytest.MonkeyPatch, options: str, message: str) -> None:
    there = ArchivedNamespace(monkeypatch)
    assert message in run(monkeypatch, there, "three", "--yes", *options.split()).output
    assert there.done == there.targets == []


def test_rehearsal_has_the_limits_of_the_restore_job() -> None:
    job = {"resources": {"limits": {"memory": "1Gi"}}, "scratch": {"size": "9Gi"}}
    pod = build_pod({"s3": S3, "target": {"latest": True}}, "a:1", 60, rehearse_for=Spec.model_validate({"job": job}))
    assert pod["spec"]["containers"][0]["resources"] == job["resources"]
    assert {"name": "tmp", "emptyDir": {"sizeLimit": "9Gi"}} in pod["spec"]["volumes"]


@pytest.mark.parametrize("is_asked", [False, True])
def test_quarantine_is_deleted_only_if_the_user_was_asked(monkeypatch: pytest.MonkeyPatch, is_asked: bool) -> None:
    there = Namespace("three", claims=("data-three-0",))
    get = there.get

    def get_with_quarantine(kind: str, *what: str) -> FoundObjects:
        found = get(kind, *what)
        for item in (item for item in found.items if item.get("kind") == "PersistentVolumeClaim"):
            item["metadata"]["annotations"] = {names.QUARANTINES_ANNOTATION: "quarantine-1"}
        return found

    monkeypatch.setattr(there, "get", get_with_quarantine)
    monkeypatch.setattr(replacement, "stdin_is_terminal", lambda: True)
    monkeypatch.setattr("typer.confirm", lambda *_, **__: True)
    done = run(monkeypatch, there, "three", "--from", "one", *(() if is_asked else ("--yes",)))
    assert "quarantine-1 on PVC data-three-0" in " ".join(done.output.split())
    assert (done.exit_code, bool(there.done)) == (0 if is_asked else 1, is_asked)


@pytest.mark.parametrize(("recorded", "user"), [(None, 1000), ({"securityContext": {"runAsUser": 2000}}, 2000)])
def test_listing_pod_reads_a_pvc_as_the_user_of_the_jobs(
    monkeypatch: pytest.MonkeyPatch, recorded: Any, user: int
) -> None:
    there: Any = Namespace("three")
    there.clusters["three"]["spec"] = {"pod": {"securityContext": {"runAsUser": 1000}}}
    pods = []

    def record(_: ListingPod, pod: Any) -> None:
        pods.append(pod)
        raise CommandError("not run")

    monkeypatch.setattr(ListingPod, "_run", record)
    for destination in ({"persistentVolumeClaim": {"claimName": "backups"}}, {"s3": S3}):
        with pytest.raises(CommandError, match="not run"):
            ListingPod(there, 0, "operator:1", cluster="three", job_settings=recorded).list(destination)
    assert [pod["spec"]["securityContext"].get("runAsUser") for pod in pods] == [user, None]
