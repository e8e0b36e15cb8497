"""A test value for every mutable spec field, for the tests that set a field and then remove it.

A case maps a field's path to its value. Use `Case` if the field needs other fields, or if its effect is permanent.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from tests.operator.fake.api_server import merge
from tests.operator.member_settings import extreme_settings

from oarlock_operator.api.base import Manifest


@dataclass(frozen=True)
class Case:
    value: Any
    given: Manifest = field(default_factory=dict)  # fields that are set during the whole test, by path
    reported: str = ""  # the condition reason that reports a lasting effect
    undo: Manifest = field(default_factory=dict)  # the fields that remove a protection, which an omission would keep

    def specs(self, path: str, base: Manifest) -> tuple[Manifest, Manifest]:
        """Returns the spec without the field and with it. A required field changes from its given value instead."""
        before = _set_fields(base, self.given)
        return _set_fields(before, self.undo), _set_fields(before, {path: self.value})


def _set_fields(spec: Manifest, fields: Manifest) -> Manifest:
    for path, value in fields.items():
        nested = value
        for key in reversed(path.split(".")):
            nested = {key: nested}
        spec = merge(spec, nested)
    return spec


def list_leaves(schema: Manifest, prefix: str = "") -> Iterator[str]:
    """Yields the path of every field without fields of its own. A list or a map counts as one field."""
    for name, child in schema["properties"].items():
        yield from list_leaves(child, f"{prefix}{name}.") if "properties" in child else [prefix + name]


def _cases(values: Manifest, prefix: str = "", given: Manifest | None = None) -> dict[str, Case]:
    """Moves the cases below `prefix`, and adds the fields `given` to each of them."""
    cases = {}
    for path, value in values.items():
        case = value if isinstance(value, Case) else Case(value)
        own = {prefix + key: item for key, item in case.given.items()}
        undo = {prefix + key: item for key, item in case.undo.items()}
        cases[prefix + path] = Case(case.value, (given or {}) | own, case.reported, undo)
    return cases


LINUX = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}
VOLUMES = [{"name": "extra", "emptyDir": {}}]
CLAIM = {"persistentVolumeClaim.claimName": "backups"}
BUCKET = {"bucket": "backups", "credentialsSecretName": "keys"}
RESOURCES = {"resources.requests": {"cpu": "2"}, "resources.limits": {"memory": "1Gi"}}
ANY_POD = {
    "labels": {"team": "a"},
    "annotations": {"prometheus.io/scrape": "false", "team": "a"},
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "db", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": LINUX}},
    "priorityClassName": "system-node-critical",
    "imagePullSecrets": [{"name": "registry"}],
    "securityContext": {"runAsUser": 1000, "supplementalGroups": [7]},
    "containerSecurityContext": {"runAsNonRoot": True},
    "env": [{"name": "A", "value": "b"}],
}
POD = ANY_POD | {
    "topologySpreadConstraints": [{"maxSkew": 2, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "serviceAccountName": "mine",
    "volumes": VOLUMES,
    "volumeMounts": Case([{"name": "extra", "mountPath": "/tmp"}], {"volumes": VOLUMES}),
    "extraContainers": [{"name": "agent", "image": "agent:1"}],
}
SERVICE = {
    "type": "LoadBalancer",
    "annotations": {"a": "b"},
    "ipFamilyPolicy": "PreferDualStack",
    "appProtocol": "http",
}
SCRATCH = {"scratch.size": "1Gi", "scratch.storageClassName": Case("fast", {"scratch.size": "1Gi"})}
JOB = _cases(ANY_POD | RESOURCES | SCRATCH, "job.")
S3 = {
    "bucket": "other",
    "prefix": "raft",
    "endpoint": "https://s3.example.com",
    "region": "eu-west-1",
    "credentialsSecretName": "s3",
    "checksums": False,
    "virtualHostedStyle": True,
}
DESTINATION = _cases({"claimName": "other", "path": "raft"}, "persistentVolumeClaim.", CLAIM)
DESTINATION |= _cases(S3, "s3.", {"s3": BUCKET})
AZURE = {"account": "other", "container": "other", "prefix": "raft", "credentialsSecretName": "azure"}
AZURE |= {"endpoint": "https://other.blob.core.usgovcloudapi.net"}
DESTINATION |= _cases(AZURE, "azure.", {"azure": {"account": "company", "container": "backups"}})
EVERYONE = [{"everyone": True}]
ACCOUNT = {"serviceAccountName": Case("writer", CLAIM)}

# The API server adds defaults to the objects that these fields change, so tests/apiserver repeats their cases.
CHILDREN = {
    **_cases(RESOURCES),
    **_cases(POD, "pod."),
    **_cases(SERVICE, "service."),
    **_cases(SERVICE, "service.perPod.", {"service.perPod": {}}),
    "service.perPod.type": Case("NodePort"),
    "networkPolicy.enabled": Case(False),
    "networkPolicy.clientsFrom": Case([{"podSelector": {}}], undo={"networkPolicy.clientsFrom": EVERYONE}),
    "networkPolicy.metricsFrom": Case([], undo={"networkPolicy.metricsFrom": EVERYONE}),
}
TLS = {
    "secretName": "mine",
    "alternativeNames": ["db.example.com"],
    "opsPort": Case(True, undo={"opsPort": False}),
    "userCertificates": True,
    "clientCA.secretName": Case("clients", undo={"clientCA.enabled": False}),
    "clientCA.configMapName": Case("clients", undo={"clientCA.enabled": False}),
    "clientCA.enabled": Case(False, {"clientCA.configMapName": "clients"}),
    "clientCA.key": Case("other.crt", {"clientCA.configMapName": "clients"}),
}
ARCHIVE_OPTIONS = {
    "intervalSeconds": 1,
    "keep": "36h",
    "encryptTo": Case(["age1" + "q" * 58], undo={"encryptTo": []}),
    "serviceAccountName": "writer",
}
ARCHIVE = _cases(DESTINATION, "archive.destination.")
ARCHIVE |= _cases(ARCHIVE_OPTIONS | JOB, "archive.", {"archive.destination.s3": BUCKET})
CLUSTER = (
    CHILDREN
    | ARCHIVE
    | _cases(
        {
            **extreme_settings("minimum"),
            **_cases(TLS, "tls.", {"tls.mode": "Required", "auth.enabled": True}),
            "tls.mode": "Required",
            "replicas": 2,
            "hibernated": True,
            "image": "a:2",
            "commonLabels": {"team": "a"},
            "commonAnnotations": {"team": "a"},
            "minReadySeconds": 300,
            "dnsCacheSeconds": Case(300, {"replicas": 3}),
            "storage.size": Case("20Gi", reported="CannotShrinkVolumes"),
            "storage.storageClassName": Case("fast", reported="StorageClassKept"),
            "storage.retention.whenDeleted": "Delete",
            "storage.retention.whenScaled": "Delete",
            "snapshots.entries": 100,
            "snapshots.intervalSeconds": 30,
            "auth.enabled": Case(False, {"auth.enabled": True}),
            "auth.userNamespaces": Case(["shop"], {"auth.enabled": True}),
        }
    )
)
FINAL_BACKUP = {
    "finalBackup": Case("Required", {"finalBackupDestination.s3": BUCKET}),
    **_cases(DESTINATION | ACCOUNT, "finalBackupDestination.", {"finalBackup": "Required"}),
}
RESTORE_OPTIONS = {"file": "a.db", "keyPrefix": "a/", "keepTokens": True, "keepRevision": True}
RESTORE_OPTIONS |= {"bumpRevision": 5, "minRevision": 5}
RESTORE_OPTIONS |= {"target.time": "2027-01-31T14:05:00Z", "target.revision": 0, "target.latest": True}
RESTORE_OPTIONS |= _cases({"timeline": "a", "identitySecretName": "key"}, "target.", {"target.latest": True})
RESTORE = _cases(DESTINATION | ACCOUNT | _cases(RESTORE_OPTIONS, given=CLAIM), "bootstrap.restore.")
USER = _cases(
    {
        **{permission: ["a"] for permission in ("read", "write", "lock", "call")},
        "cluster.name": "other",
        "cluster.namespace": "other",
        "clientCertificate": True,
    }
)
SCHEDULE = _cases(DESTINATION, "destination.") | _cases(
    {
        **JOB,
        "cluster.name": "other",
        "activeDeadlineSeconds": 60,
        "backoffLimit": 0,
        "serviceAccountName": "writer",
        "schedule": "10 * * * *",
        "timeZone": "Asia/Kolkata",
        "suspend": True,
        "concurrencyPolicy": "Allow",
        "startingDeadlineSeconds": 10,
        "retention.keepLast": 1,
        "retention.maxAgeSeconds": 60,
    },
    given={"destination.s3": BUCKET},
)
