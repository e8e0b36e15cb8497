"""Generates the CustomResourceDefinitions from the models:
`python -m oarlock_operator.crd [--check] raftclusters.yaml raftusers.yaml ...` writes them.

Rules: pure, but for `main`; the output holds no `$ref` and no `title`, as structural schemas demand, and stays under
200 KiB (the annotation of client-side `kubectl apply` ends at 256).
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any, cast

import yaml

from . import names
from .api.backup import BackupSpec, BackupStatus, ScheduleSpec, ScheduleStatus
from .api.base import Model
from .api.spec import Spec
from .api.status import Status
from .api.user import UserSpec, UserStatus

Schema = dict[str, Any]

_LETTERS = {
    "rule": "self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')",
    "message": "metadata.name must start with a letter and hold only lower-case letters, digits and dashes",
}


def _name_rules(longest: int) -> list[Schema]:
    """Pods of a RaftCluster with a longer name than 40 are refused: the StatefulSet controller adds a hash to the name
    in a label. The token of a RaftUser has its name and its namespace in its own."""
    size = {
        "rule": f"size(self.metadata.name) <= {longest}",
        "message": f"metadata.name must have at most {longest} characters",
    }
    return [_LETTERS, size]


def structural(schema: Schema) -> Schema:
    """A pydantic JSON schema as a structural one: references inlined, titles dropped, `X | None` as optional X."""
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


def definition() -> dict[str, Any]:
    """The CustomResourceDefinition of RaftCluster."""
    spec = structural(Spec.model_json_schema(by_alias=True))
    spec["description"] = "The desired state of the cluster."
    spec["x-kubernetes-validations"] = [
        {
            "rule": "!has(self.finalBackup) || self.finalBackup != 'Required' || has(self.finalBackupDestination)",
            "message": "finalBackup: Required needs a finalBackupDestination",
        }
    ]
    spec["default"] = {}  # an object without spec gets every default, and /scale a number to read
    for name in ("storage",):
        spec["properties"][name]["default"] = {}
    spec["properties"]["storage"]["properties"]["retention"]["default"] = {}
    status = _status(Status, "The observed state of the cluster.")
    columns = [
        ("Ready", "integer", ".status.readyReplicas", "Members whose pod is Ready"),
        ("Status", "string", '.status.conditions[?(@.type=="Available")].reason', "Why clients are served, or not"),
        ("Leader", "string", ".status.leader", "Pod of the leader"),
        ("Term", "integer", ".status.term", "Term of the leader"),
        ("Version", "string", ".status.version", "Lowest version that a voter runs"),
        ("Progress", "string", _condition("Progressing", "reason"), "What the operator does, or why it cannot"),
        ("Health", "string", _condition("Degraded", "reason"), "Why the cluster is degraded, or not"),
    ]
    scale = {
        "specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas",
        "labelSelectorPath": ".status.selector",
    }
    return _definition(
        (names.KIND, names.PLURAL, ["raft"]),
        "A Raft cluster: a linearizable, durable key-value store.",
        _name_rules(40),
        spec,
        status,
        columns,
        {"scale": scale},
    )


def user_definition() -> dict[str, Any]:
    """The CustomResourceDefinition of RaftUser."""
    spec = structural(UserSpec.model_json_schema(by_alias=True))
    spec["description"] = "The cluster, and what may be done there."
    columns = [
        ("Cluster", "string", ".spec.cluster.name", "The RaftCluster"),
        ("Ready", "string", '.status.conditions[?(@.type=="Ready")].status', "Whether its Secret holds a token"),
        ("Reason", "string", _condition("Ready", "reason"), "Why it is ready, or not"),
    ]
    return _definition(
        (names.USER_KIND, names.USER_PLURAL, []),
        "A user of a RaftCluster: gets a Secret with a token for its own keys.",
        _name_rules(50),
        spec,
        _status(UserStatus, "Whether it has its token."),
        columns,
        {},
    )


def backup_definition() -> dict[str, Any]:
    """The CustomResourceDefinition of RaftBackup."""
    spec = structural(BackupSpec.model_json_schema(by_alias=True))
    spec["description"] = "What is backed up, and where to."
    same = [
        f"has(self.{name}) == has(oldSelf.{name}) && (!has(self.{name}) || self.{name} == oldSelf.{name})"
        for name in spec["properties"]
        if name != "job"
    ]
    spec["x-kubernetes-validations"] = [
        {"rule": " && ".join(same), "message": "a RaftBackup is a record: only spec.job can change; create another one"}
    ]
    columns = [
        ("Cluster", "string", ".spec.cluster.name", "The RaftCluster"),
        ("Succeeded", "string", _condition("Succeeded", "status"), "Whether it is stored, and was read back"),
        ("Reason", "string", _condition("Succeeded", "reason"), "Why it stands as it does"),
        ("Bytes", "integer", ".status.transferredBytes", "Bytes sent so far"),
        ("Taken", "date", ".status.startTime", "When the backup started"),
        ("Problem", "string", _condition("Stalled", "message"), "Why its Job cannot run"),
    ]
    return _definition(
        (names.BACKUP_KIND, names.BACKUP_PLURAL, ["rbk"]),
        "A backup of a RaftCluster, taken once.",
        _name_rules(52),
        spec,
        _status(BackupStatus, "How far it is, and where it is."),
        columns,
        {},
    )


def schedule_definition() -> dict[str, Any]:
    """The CustomResourceDefinition of RaftBackupSchedule."""
    spec = structural(ScheduleSpec.model_json_schema(by_alias=True))
    spec["description"] = "What is backed up, when, and for how long backups are kept."
    spec["properties"]["retention"]["default"] = {}
    columns = [
        ("Cluster", "string", ".spec.cluster.name", "The RaftCluster"),
        ("Schedule", "string", ".spec.schedule", "When"),
        ("Ready", "string", _condition("Ready", "status"), "Whether backups are made"),
        ("Reason", "string", _condition("Ready", "reason"), "Why backups are made, or not"),
        ("Last success", "date", ".status.lastSuccessTime", "When the last backup that succeeded was begun"),
        ("Next", "string", ".status.nextScheduleTime", "When the next one is due"),
    ]
    return _definition(
        (names.SCHEDULE_KIND, names.SCHEDULE_PLURAL, ["rbks"]),
        "Makes a RaftBackup at the times of a schedule.",
        _name_rules(40),
        spec,
        _status(ScheduleStatus, "What was made, and what is next."),
        columns,
        {},
    )


def _condition(type_: str, field: str) -> str:
    return f'.status.conditions[?(@.type=="{type_}")].{field}'


def _status(model: type[Model], description: str) -> Schema:
    status = structural(model.model_json_schema(by_alias=True, mode="validation"))
    status["description"] = description
    for field in status["properties"].values():
        field.pop("default", None)  # the operator writes status whole; a default here would only hide an omission
    return status


def _definition(
    called: tuple[str, str, list[str]],
    description: str,
    rules: list[Schema],
    spec: Schema,
    status: Schema,
    columns: list[tuple[str, str, str, str]],
    subresources: Schema,
) -> dict[str, Any]:
    """`called`: kind, plural and short names."""
    kind, plural, short = called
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
    names.PLURAL: definition,
    names.USER_PLURAL: user_definition,
    names.BACKUP_PLURAL: backup_definition,
    names.SCHEDULE_PLURAL: schedule_definition,
}


def render(plural: str = names.PLURAL) -> str:
    """A definition as YAML, with a line saying where it came from."""
    body = yaml.safe_dump(DEFINITIONS[plural](), sort_keys=False, width=120)
    return "# Generated from operator/oarlock_operator/api by `python -m oarlock_operator.crd`. Do not edit.\n" + body


def main(arguments: list[str]) -> int:
    """Write the given files, or with --check say which differ. Their names say which definition they hold."""
    texts = {path: render(path.stem) for path in map(Path, arguments) if str(path) != "--check"}
    if "--check" not in arguments:
        for file, text in texts.items():
            file.write_text(text)
        return 0
    stale = [file for file, text in texts.items() if not file.exists() or file.read_text() != text]
    for file in stale:
        print(f"{file}: is not what `python -m oarlock_operator.crd` generates", file=sys.stderr)
    return bool(stale)


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
