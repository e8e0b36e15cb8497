"""Generates the CustomResourceDefinitions from the models in `api`.

    python -m oarlock_operator.crd [--check] raftclusters.yaml raftusers.yaml ...

The output must be a structural schema, so it contains no `$ref` and no `title`. Each definition stays under 200 KiB,
because client-side `kubectl apply` stores it in an annotation, which is limited to 256 KiB. Only `main` does I/O.
"""

import sys
from pathlib import Path
from typing import Any, cast

import yaml

from . import names
from .api.backup import BackupSpec, BackupStatus, ScheduleSpec, ScheduleStatus
from .api.base import Model
from .api.spec import SPEC_RULES, Spec
from .api.status import Status
from .api.user import UserSpec, UserStatus

Schema = dict[str, Any]

_WIDE_COLUMNS = ("Machine",)  # Only `kubectl get -o wide` shows these columns.
_NAME_PATTERN_RULE = {
    "rule": "self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')",
    "message": "metadata.name must consist of lowercase letters, digits and dashes, and must start with a letter",
}


def _build_name_rules(longest: int) -> list[Schema]:
    """Returns the validation rules for `metadata.name`.

    The length is limited because other names are derived from this name. For example, the StatefulSet controller gives
    each Pod a label that consists of the RaftCluster's name and a hash. If that label is too long, Kubernetes rejects
    the Pods. Similarly, the name of a RaftUser's token contains the RaftUser's name and namespace.
    """
    size = {
        "rule": f"size(self.metadata.name) <= {longest}",
        "message": f"metadata.name must have at most {longest} characters",
    }
    return [_NAME_PATTERN_RULE, size]


def make_structural(schema: Schema) -> Schema:
    """Converts a pydantic JSON schema to a Kubernetes structural schema.

    References are inlined, titles are dropped, and `X | None` becomes an optional X.
    """
    definitions = cast(dict[str, Schema], schema.get("$defs", {}))

    def walk(node: Any) -> Any:
        if isinstance(node, list):
            return [walk(item) for item in node]
        if not isinstance(node, dict):
            return node
        if "$ref" in node:
            target = definitions[node["$ref"].rsplit("/", 1)[1]]
            return walk({**target, **{key: value for key, value in node.items() if key != "$ref"}})
        if len(node.get("allOf", [])) == 1:
            return walk({**node["allOf"][0], **{key: value for key, value in node.items() if key != "allOf"}})
        if {"type": "null"} in node.get("anyOf", []):
            (only,) = [option for option in node["anyOf"] if option != {"type": "null"}]
            rest = {key: value for key, value in node.items() if key not in ("anyOf", "default")}
            return walk({**only, **rest})
        out: Schema = {}
        for key, value in node.items():
            if key in ("$defs", "title") and not isinstance(value, dict):
                continue
            if key == "$defs":
                continue
            if key == "properties":
                out[key] = {name: walk(child) for name, child in value.items()}
            elif key == "const":
                out["enum"] = [value]
            else:
                out[key] = walk(value) if key not in ("default", "enum") else value
        return out

    return cast(Schema, walk(schema))


def build_cluster_definition() -> dict[str, Any]:
    """Returns the CustomResourceDefinition of RaftCluster."""
    spec = make_structural(Spec.model_json_schema(by_alias=True))
    spec["description"] = "The desired state of the cluster."
    spec["x-kubernetes-validations"] = SPEC_RULES
    spec["default"] = {}  # applies the defaults even if an object has no spec; /scale needs the replica count
    for name in ("storage",):
        spec["properties"][name]["default"] = {}
    spec["properties"]["storage"]["properties"]["retention"]["default"] = {}
    status = _build_status_schema(Status, "The observed state of the cluster.")
    columns = [
        ("Ready", "integer", ".status.readyReplicas", "Number of members whose Pod is Ready"),
        ("Status", "string", '.status.conditions[?(@.type=="Available")].reason', "Reason of the Available condition"),
        ("Leader", "string", ".status.leader", "Name of the leader's Pod"),
        ("Term", "integer", ".status.term", "Raft term of the leader"),
        ("Version", "string", ".status.version", "Lowest Oarlock version among the voters"),
        ("Progress", "string", _format_condition_path("Progressing", "reason"), "Reason of the Progressing condition"),
        ("Health", "string", _format_condition_path("Degraded", "reason"), "Reason of the Degraded condition"),
        ("Machine", "integer", ".status.machineVersion", "Active version of the custom state machine"),
        ("Archive", "string", _format_condition_path("Archiving", "reason"), "Reason of the Archiving condition"),
    ]
    scale = {
        "specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas",
        "labelSelectorPath": ".status.selector",
    }
    return _build_definition(
        (names.KIND, names.PLURAL, ["raft"]),
        "RaftCluster describes an Oarlock cluster, which is a linearizable, durable key-value store based on Raft.",
        _build_name_rules(40),
        spec,
        status,
        columns,
        {"scale": scale},
    )


def build_user_definition() -> dict[str, Any]:
    """Returns the CustomResourceDefinition of RaftUser."""
    spec = make_structural(UserSpec.model_json_schema(by_alias=True))
    spec["description"] = "The cluster that the user accesses, and the user's permissions in that cluster."
    columns = [
        ("Cluster", "string", ".spec.cluster.name", "Name of the RaftCluster"),
        ("Ready", "string", '.status.conditions[?(@.type=="Ready")].status', "Whether the Secret has a valid token"),
        ("Reason", "string", ".status.conditions[0].reason", "Reason of the conditions"),
    ]
    return _build_definition(
        (names.USER_KIND, names.USER_PLURAL, []),
        "RaftUser describes a client of a RaftCluster and its permissions. The operator issues a token for the client "
        "and stores it in a Secret that has the same name as the RaftUser.",
        _build_name_rules(50),
        spec,
        _build_status_schema(UserStatus, "The observed state of the user's token."),
        columns,
        {},
    )


def build_backup_definition() -> dict[str, Any]:
    """Returns the CustomResourceDefinition of RaftBackup."""
    spec = make_structural(BackupSpec.model_json_schema(by_alias=True))
    spec["description"] = "The cluster to back up and the destination of the backup. Only spec.job can be changed."
    same = [
        f"has(self.{name}) == has(oldSelf.{name}) && (!has(self.{name}) || self.{name} == oldSelf.{name})"
        for name in spec["properties"]
        if name != "job"
    ]
    spec["x-kubernetes-validations"] = [
        {
            "rule": " && ".join(same),
            "message": "only spec.job can be changed; to use different settings, create a new RaftBackup",
        }
    ]
    columns = [
        ("Cluster", "string", ".spec.cluster.name", "Name of the RaftCluster"),
        ("Succeeded", "string", _format_condition_path("Succeeded", "status"), "Whether the backup is stored"),
        ("Reason", "string", _format_condition_path("Succeeded", "reason"), "Reason of the Succeeded condition"),
        ("Bytes", "integer", ".status.transferredBytes", "Number of bytes transferred so far"),
        ("Taken", "date", ".status.startTime", "Time when the backup started"),
        ("Problem", "string", _format_condition_path("Stalled", "message"), "Why the backup failed or cannot run"),
    ]
    return _build_definition(
        (names.BACKUP_KIND, names.BACKUP_PLURAL, ["rbk"]),
        "RaftBackup describes a single backup of a RaftCluster. The operator takes the backup once.",
        _build_name_rules(52),
        spec,
        _build_status_schema(BackupStatus, "The progress and the location of the backup."),
        columns,
        {},
    )


def build_schedule_definition() -> dict[str, Any]:
    """Returns the CustomResourceDefinition of RaftBackupSchedule."""
    spec = make_structural(ScheduleSpec.model_json_schema(by_alias=True))
    spec["description"] = "The cluster to back up, the schedule, the destination and the retention policy."
    spec["properties"]["retention"]["default"] = {}
    columns = [
        ("Cluster", "string", ".spec.cluster.name", "Name of the RaftCluster"),
        ("Schedule", "string", ".spec.schedule", "Schedule in cron format"),
        ("Ready", "string", _format_condition_path("Ready", "status"), "Whether backups are taken on schedule"),
        ("Reason", "string", ".status.conditions[0].reason", "Reason of the conditions"),
        ("Last success", "date", ".status.lastSuccessTime", "Time when the last successful backup started"),
        ("Next", "string", ".status.nextScheduleTime", "Time when the next backup is due"),
    ]
    return _build_definition(
        (names.SCHEDULE_KIND, names.SCHEDULE_PLURAL, ["rbks"]),
        "RaftBackupSchedule creates RaftBackups on a cron schedule and deletes the backups that have expired.",
        _build_name_rules(40),
        spec,
        _build_status_schema(ScheduleStatus, "The observed state of the schedule."),
        columns,
        {},
    )


def _format_condition_path(type_: str, field: str) -> str:
    return f'.status.conditions[?(@.type=="{type_}")].{field}'


def _build_status_schema(model: type[Model], description: str) -> Schema:
    status = make_structural(model.model_json_schema(by_alias=True, mode="validation"))
    status["description"] = description
    for field in status["properties"].values():
        field.pop("default", None)  # the operator writes every field, so a default would only hide an omission
    # kstatus regards an object without this field as current. Released operators reject the customary default of -1.
    status["default"] = {"observedGeneration": 0}
    status["properties"]["observedGeneration"]["default"] = 0
    return status


def _build_definition(
    resource_names: tuple[str, str, list[str]],
    description: str,
    rules: list[Schema],
    spec: Schema,
    status: Schema,
    columns: list[tuple[str, str, str, str]],
    subresources: Schema,
) -> dict[str, Any]:
    """Builds a CustomResourceDefinition. `resource_names` contains the kind, the plural name and the short names."""
    kind, plural, short = resource_names
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{names.GROUP}"},
        "spec": {
            "group": names.GROUP,
            "scope": "Namespaced",
            "names": {
                "kind": kind,
                "listKind": f"{kind}List",
                "plural": plural,
                "singular": kind.lower(),
                **({"shortNames": short} if short else {}),
            },
            "versions": [
                {
                    "name": names.VERSION,
                    "served": True,
                    "storage": True,
                    "subresources": {"status": {}, **subresources},
                    "additionalPrinterColumns": [
                        *(
                            {"name": name, "type": type_, "jsonPath": path, "description": text}
                            | ({"priority": 1} if name in _WIDE_COLUMNS else {})
                            for name, type_, path, text in columns
                        ),
                        {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
                    ],
                    "schema": {
                        "openAPIV3Schema": {
                            "type": "object",
                            "description": description,
                            "required": ["spec"],
                            "x-kubernetes-validations": rules,
                            "properties": {
                                "apiVersion": {"type": "string"},
                                "kind": {"type": "string"},
                                "metadata": {"type": "object"},
                                "spec": spec,
                                "status": status,
                            },
                        }
                    },
                }
            ],
        },
    }


DEFINITIONS = {
    names.PLURAL: build_cluster_definition,
    names.USER_PLURAL: build_user_definition,
    names.BACKUP_PLURAL: build_backup_definition,
    names.SCHEDULE_PLURAL: build_schedule_definition,
}


def render(plural: str = names.PLURAL) -> str:
    """Returns a definition as YAML, with a header comment that marks it as generated."""
    body = yaml.safe_dump(DEFINITIONS[plural](), sort_keys=False, width=120)
    return "# Generated from operator/oarlock_operator/api by `python -m oarlock_operator.crd`. Do not edit.\n" + body


def main(arguments: list[str]) -> int:
    """Writes a CRD to each given file. The file's name, such as raftusers.yaml, selects the CRD.

    With --check, nothing is written, and the outdated files are listed instead.
    """
    texts = {path: render(path.stem) for path in map(Path, arguments) if str(path) != "--check"}
    if "--check" not in arguments:
        for file, text in texts.items():
            file.write_text(text)
        return 0
    stale = [file for file, text in texts.items() if not file.exists() or file.read_text() != text]
    for file in stale:
        print(f"{file} is out of date; regenerate it with `python -m oarlock_operator.crd {file}`", file=sys.stderr)
    return bool(stale)


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
