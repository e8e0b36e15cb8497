"""Generates random valid values from a JSON schema: that of a CRD, or that of a chart's values.

New fields are covered automatically. Fields that are passed through to Kubernetes take their values from `EXAMPLES`,
because their schema does not describe them. Names are of the maximum length, or are ones that YAML does not read as
strings.
"""

import random
import re
from collections.abc import Mapping
from typing import Any

Schema = Mapping[str, Any]

WORDS = ("a", "no", "on", "y", "true", "null", "db-0", "nan")
NUMBERS = ("2027", "1e3", "0x1f", "010", "7-eleven")
TEXTS = (*WORDS, *NUMBERS, "a" * 63)
# For a string with a pattern or a minimum length; those that fit are chosen from.
FORMATTED = ("", "a/b", "*.example.com", "::1", "10.0.0.1", "https://s3.example.com", f"sha256:{'0' * 64}", "{x}'$1")
ZONES = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
LINUX = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}
LABELS = ({}, {"team": "2027"}, {"example.com/" + "k" * 63: "v" * 63, "on": "", "app.kubernetes.io/version": "no"})
ANNOTATIONS = ({}, {"prometheus.io/port": "1"}, {"note": "a: b\n# c", "argocd.argoproj.io/sync-options": "Prune=false"})
POD_SECURITY = ({}, {"runAsUser": 1000680000, "fsGroup": 1000680000}, {"runAsUser": 0})
PULL_SECRETS = ([], [{"name": "2027"}])
SOURCES = (
    [],
    [{"podSelector": {}}, {"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.0/28"]}}],
    [
        {
            "namespaceSelector": {
                "matchLabels": {},
                "matchExpressions": [{"key": "on", "operator": "In", "values": ["1"]}],
            }
        }
    ],
)
SIDECAR = {  # The API server normalizes or defaults most of these values.
    "name": "agent",
    "image": "agent:1",
    "imagePullPolicy": "",
    "env": [{"name": "EMPTY", "value": ""}],
    "ports": [{"name": "agent", "containerPort": 9000}],
    "resources": {"requests": {"cpu": 0.5, "memory": "1024Mi"}},
    "readinessProbe": {"tcpSocket": {"port": 9000}, "timeoutSeconds": 0},
    "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": True}],
}
EXAMPLES: dict[str, tuple[Any, ...]] = {
    **dict.fromkeys(("labels", "commonLabels", "podLabels", "monitorLabels", "nodeSelector"), LABELS),
    **dict.fromkeys(("annotations", "commonAnnotations", "podAnnotations"), ANNOTATIONS),
    **dict.fromkeys(("securityContext", "podSecurityContext"), POD_SECURITY),
    **dict.fromkeys(("imagePullSecrets", "pullSecrets"), PULL_SECRETS),
    **dict.fromkeys(("clientsFrom", "metricsFrom"), SOURCES),
    "extraContainers": ([], [SIDECAR]),
    "containerSecurityContext": ({}, {"runAsNonRoot": True}),
    "tolerations": ([], [{"key": "on", "operator": "Equal", "value": "1"}]),
    "affinity": ({}, {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": LINUX}}),
    "topologySpreadConstraints": ([], [ZONES]),
    "priorityClassName": ("", "2027", "system-cluster-critical"),
    "env": ([], [{"name": "POD_NAMESPACE", "value": "010"}, {"name": "OARLOCK_MACHINE", "value": "bank:Bank"}]),
    "volumes": ([{"name": "extra", "emptyDir": {}}],),
    "volumeMounts": ([], *([{"name": "extra", "mountPath": path}] for path in ("/extra", "/tmp"))),
    "requests": ({}, {"cpu": 1}, {"cpu": "0.5", "memory": "64Mi"}),
    "limits": ({}, {"cpu": "1500m", "memory": 2147483648}),
    "size": ("128Mi", "1.5Ti", "10000000000"),
    "repository": ("oarlock/node", "localhost:5000/a", "[::1]:5000/a"),
    "keepRevisions": (0, 1_000_000_000, "all"),
    "clientCA": ({"secretName": "2027"}, {"configMapName": "no", "key": "010"}),
    "keep": ("1h", "9999d"),
    "encryptTo": ([], ["age1" + "q" * 58]),
    "target": ({"latest": True}, {"revision": 0, "identitySecretName": "2027"}, {"time": "2027-01-31T15:05:00+01:00"}),
    "schedule": ("* * * * *", "@daily"),
}


def name(rng: random.Random, longest: int, others: tuple[str, ...] = ()) -> str:
    """Returns a DNS label, of the maximum length half of the time."""
    if rng.random() < 0.5:
        return rng.choice((*WORDS, *others))
    return "n" + "".join(rng.choices("ab1-", k=longest - 2)) + "z"


def value(rng: random.Random, schema: Schema, key: str = "", definitions: Schema | None = None) -> Any:
    """Returns a value for the field `key`."""
    definitions = schema.get("$defs", definitions)
    if "$ref" in schema and definitions is not None:
        schema = definitions[schema["$ref"].rpartition("/")[2]]
    if key in EXAMPLES:
        return rng.choice(EXAMPLES[key])
    if "enum" in schema:
        return rng.choice(schema["enum"])
    kind = schema["type"] if isinstance(schema["type"], str) else rng.choice(schema["type"])
    if kind == "object":
        return _object(rng, schema, definitions)
    if kind == "array":
        return [value(rng, schema["items"], "", definitions) for _ in range(rng.randrange(3))]
    if kind == "integer":
        return rng.choice((schema.get("minimum", 0), schema.get("maximum", 2**31 - 1)))
    if kind == "string":
        return rng.choice([one for one in (*TEXTS, *(FORMATTED if "pattern" in schema else ())) if _fits(one, schema)])
    return {"boolean": rng.random() < 0.5, "null": None}[kind]


def _object(rng: random.Random, schema: Schema, definitions: Schema | None) -> dict[str, Any]:
    """Also keeps the rules between fields that the CRDs have."""
    fields = schema.get("properties", {})
    chosen = {key for key in fields if key in schema.get("required", ()) or rng.random() < 0.6}
    if (stores := {"persistentVolumeClaim", "s3", "azure"}) <= fields.keys():
        chosen = (chosen - stores) | {rng.choice(sorted(stores))}
    chosen |= {"destination"} if "encryptTo" in fields else set()
    for key, needed in (("volumeMounts", "volumes"), ("finalBackup", "finalBackupDestination")):
        chosen |= {needed} if key in chosen else set()
    made = {key: value(rng, field, key, definitions) for key, field in fields.items() if key in chosen}
    if made.get("mode") not in ("Permissive", "Required"):
        made.pop("clientCA", None)
    if heartbeat := made.get("heartbeatIntervalMilliseconds"):
        made["heartbeatIntervalMilliseconds"] = min(heartbeat, (made.get("electionTimeoutMilliseconds") or 1000) // 3)
    if made.get("keepRevision") or made.get("file"):
        made.pop("target", None)
    if made.get("keepRevision"):
        made.pop("bumpRevision", None)
        made.pop("minRevision", None)
    return made


def _fits(text: str, schema: Schema) -> bool:
    length = schema.get("minLength", 0) <= len(text) <= schema.get("maxLength", len(text))
    return length and re.search(schema.get("pattern", ""), text) is not None
