"""Describes the CRDs and the Helm values. `tools/render.py --check` ensures that the charts' files are current."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from tools.generators.values import value_paths
from tools.interfaces.items import Item, present
from tools.interfaces.schemas import SchemaReader


def describe(charts: Path) -> Iterator[Item]:
    for file in charts.glob("oarlock-operator/files/raft*.yaml"):
        yield from _resource(yaml.safe_load(file.read_text())["spec"])
    for file in charts.glob("*/values.yaml"):
        yield from _values(file.parent)


def _resource(definition: dict[str, Any]) -> Iterator[Item]:
    names = definition["names"]
    aliases = [names["plural"], names["singular"], *names.get("shortNames", ()), *names.get("categories", ())]
    for version in definition["versions"]:
        if not version["served"]:
            continue
        name = f"crd {version['name']} {names['kind']}"
        yield from SchemaReader().items(name, version["schema"]["openAPIV3Schema"])
        yield f"{name} names", present(group=definition["group"], scope=definition["scope"], values=aliases)
        for column in version.get("additionalPrinterColumns", ()):
            yield f"{name} column:{column['name']}", {}
        for subresource, paths in version.get("subresources", {}).items():
            yield f"{name} subresource:{subresource}", paths


def _values(chart: Path) -> Iterator[Item]:
    name, schema = f"helm {chart.name}", json.loads((chart / "values.schema.json").read_text())
    items = dict(SchemaReader(schema.get("$defs", {})).items(name, schema))
    for path, default in value_paths(yaml.safe_load((chart / "values.yaml").read_text()), ""):
        attributes = items.setdefault(f"{name}.{path}", {})
        if not isinstance(default, dict):
            attributes["default"] = default
    yield from items.items()
