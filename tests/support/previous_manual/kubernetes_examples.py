"""Finds the custom resources and the Helm values in the previous release's manual.

A YAML document without a `kind` is a part of a RaftCluster, unless one of the tables lists its section. A new kind of
example therefore fails the validation instead of being ignored.
"""

import json
from collections.abc import Iterator
from typing import Any

import yaml
from tests.support.manual import Block, Edition
from tests.support.previous_manual.shell_commands import HERE_DOCUMENT, commands

Object = dict[str, Any]

CHART_BY_SECTION = {
    "docs/run/kubernetes-options.md: Limit the operator to some namespaces": "oarlock-operator",
    "docs/run/kubernetes.md: Add and remove users": "oarlock-cluster",
    "docs/run/monitor.md: Scrape with the Prometheus Operator": "oarlock-operator",
}
SCHEDULE_SECTIONS = {
    "docs/run/backup.md: Configure backup Jobs",
    "docs/run/backup.md: Google Cloud Storage",
    "docs/run/backup.md: Use Azure Blob Storage",
    "docs/run/backup.md: Use S3",
}
# These sections configure other programs, so they are not checked. Neither are the objects of other API groups.
FOREIGN_SECTIONS = {
    "docs/etcd/clients.md: Patroni",
    "docs/etcd/clients.md: Traefik",
    "docs/reference/etcd.md: Metrics and alerts",
    "docs/run/hosts.md: Serve all APIs through one route",
    "docs/run/kubernetes-options.md: Deploy with Flux",
    "docs/run/monitor.md: Scrape members on hosts",
    "docs/run/monitor.md: Scrape without the Prometheus Operator",
}
_REQUIRED_FIELDS: dict[str, Object] = {
    "RaftCluster": {},
    "RaftUser": {"cluster": {"name": "three"}},
    "RaftBackupSchedule": {
        "cluster": {"name": "three"},
        "schedule": "0 0 * * *",
        "destination": {"persistentVolumeClaim": {"claimName": "backups"}},
    },
}
_KIND_BY_NAME = {"raft": "RaftCluster", "raftcluster": "RaftCluster", "raftuser": "RaftUser"}


def resources(edition: Edition) -> Iterator[tuple[str, Object]]:
    """Yields each custom resource with its source. A fragment or a patch gets the required fields that it lacks."""
    for source, document in _documents(edition):
        if "kind" in document:
            if document["apiVersion"].startswith("oarlock.dev/"):
                yield source, document
        else:
            kind = "RaftBackupSchedule" if source in SCHEDULE_SECTIONS else "RaftCluster"
            yield source, _completed(kind, document if "spec" in document else {"spec": document})
    for block, words in commands(edition):
        if words[:2] == ["kubectl", "patch"] and (kind := _KIND_BY_NAME.get(words[2].partition("/")[0])):
            yield block.section, _completed(kind, json.loads(words[words.index("-p") + 1]))


def values(edition: Edition) -> Iterator[tuple[str, Block]]:
    """Yields each block of Helm values with the name of its chart."""
    for block in edition.blocks():
        if block.language == "yaml" and block.section in CHART_BY_SECTION:
            yield CHART_BY_SECTION[block.section], block


def _documents(edition: Edition) -> Iterator[tuple[str, Object]]:
    texts = [(file.name, file.read_text()) for file in sorted(edition.root.glob("manifests/**/*.yaml"))]
    for block in edition.blocks():
        if block.language == "yaml" and block.section not in {*CHART_BY_SECTION, *FOREIGN_SECTIONS}:
            texts.append((block.section, block.text))
        elif "kubectl apply -f - <<" in block.text:
            texts += [(block.section, text) for text in HERE_DOCUMENT.findall(block.text)]
    return ((source, one) for source, text in texts for one in yaml.load_all(text, yaml.CSafeLoader) if one)


def _completed(kind: str, fragment: Object) -> Object:
    head = {"apiVersion": "oarlock.dev/v1alpha1", "kind": kind, "metadata": {"name": "example"}}
    spec = {name: value for name, value in fragment["spec"].items() if value is not None}  # A null removes a field.
    return head | fragment | {"spec": _REQUIRED_FIELDS[kind] | spec}
