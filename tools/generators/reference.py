"""Generates the field tables in docs/reference/custom-resources.md from the CustomResourceDefinitions.

Only the text between markers like these is replaced. The rest of the page is written by hand.

<!-- generated: spec -->
...
<!-- end -->
"""

import re
import textwrap
from pathlib import Path
from typing import Any

from oarlock_operator import crd
from oarlock_operator.api.spec import RECORDED_FIELDS

BACKUP_GUIDE = Path(__file__).resolve().parents[2] / "docs/run/backup.md"
MARKED = re.compile(r"(<!-- generated: (\w+) -->\n).*?(<!-- end -->\n)", re.DOTALL)


def fill(text: str) -> str:
    """Returns the page with each marked section regenerated. Raises ValueError if a marker is missing or unknown."""
    parts = generated()
    if sorted(found := [name for _, name, _ in MARKED.findall(text)]) != sorted(parts):
        raise ValueError(
            f"docs/reference/custom-resources.md has the markers {found}, but needs exactly {sorted(parts)}"
        )
    return MARKED.sub(lambda match: f"{match[1]}{parts[match[2]]}{match[3]}", text)


def render_backup_guide() -> str:
    """Returns the backup guide with the current list of the spec fields that a backup records."""
    *others, last = (f"`{name}`" for name in RECORDED_FIELDS)
    sentence = _lines(textwrap.wrap(f"The manifest records {', '.join(others)} and {last}.", 120))
    text, count = MARKED.subn(lambda match: f"{match[1]}{sentence}{match[3]}", BACKUP_GUIDE.read_text())
    if count != 1:
        raise ValueError(f"{BACKUP_GUIDE.name} needs one marker for the recorded fields, and has {count}")
    return text


def generated() -> dict[str, str]:
    """Returns the generated sections, keyed by the names in their markers."""
    return {
        **_of(crd.build_cluster_definition(), ""),
        **_of(crd.build_user_definition(), "user_"),
        **_of(crd.build_backup_definition(), "backup_"),
        **_of(crd.build_schedule_definition(), "schedule_"),
    }


def _of(definition: dict[str, Any], prefix: str) -> dict[str, str]:
    version = definition["spec"]["versions"][0]
    schema = version["schema"]["openAPIV3Schema"]
    columns = version["additionalPrinterColumns"]
    return {
        f"{prefix}name": _lines(f"* {rule['message']}" for rule in schema["x-kubernetes-validations"]),
        f"{prefix}spec": table("spec", schema["properties"]["spec"]),
        f"{prefix}status": table("status", schema["properties"]["status"]),
        f"{prefix}columns": _lines(f"* {column['name']}: `{column['jsonPath']}`" for column in columns),
    }


def table(prefix: str, schema: dict[str, Any]) -> str:
    rows = [_row(path, field) for path, field in fields(prefix, schema)]
    return _lines(["| Field | Type | Default | Description |", "|---|---|---|---|", *rows])


def fields(prefix: str, schema: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    """Returns the path and schema of every field nested in `schema`, in the order in which the models define them."""
    found = []
    for name, field in schema.get("properties", {}).items():
        path = f"{prefix}.{name}"
        found.append((path, field))
        found += fields(path, field)
        found += fields(f"{path}[]", field.get("items", {}))
    return found


def _row(path: str, field: dict[str, Any]) -> str:
    kind = "quantity" if field.get("x-kubernetes-int-or-string") else field.get("type", "")
    if field.get("pattern") == "^all$":
        kind = "`all` or an integer"
    if "additionalProperties" in field:
        quantities = "x-kubernetes-int-or-string" in field["additionalProperties"]
        kind = "map of quantities" if quantities else "map of strings"
    if "enum" in field:
        kind = " or ".join(f"`{value}`" for value in field["enum"])
    elif field.get("format") == "date-time":
        kind = "time"
    if "minimum" in field and "maximum" in field:
        kind += f", {field['minimum']} to {field['maximum']}"
    elif field.get("minimum", 0) > 0:
        kind += f", at least {field['minimum']}"
    default = field.get("default")
    shown = (
        "" if default in (None, {}, [], "") else f"`{str(default).lower() if isinstance(default, bool) else default}`"
    )
    rules = "".join(f" {rule['message']}." for rule in field.get("x-kubernetes-validations", []))
    meaning = f"{' '.join(field.get('description', '').split())}{rules[:2].upper() + rules[2:] if rules else ''}"
    return f"| `{path}` | {kind} | {shown} | {meaning} |"


def _lines(lines: Any) -> str:
    return "".join(f"{line}\n" for line in lines)
