"""Formats the plan of an undo. The functions are pure."""

import json
from collections import Counter

from oarlock.cli.output import Output
from oarlock.cli.safe_text import json_field, plural, text_field
from oarlock.cli.undo.differences import Difference

_COUNTS = {
    "create": "to create",
    "update": "to update",
    "delete": "to delete",
    "leased": "skipped because of a lease",
    "changed": "skipped because of a later change",
}


def step_lines(step: Difference, output: Output, *, values: bool = False, changed: bool = False) -> list[str]:
    """Describes what an undo does with one key. Set `changed` if the key has changed since the plan was made."""
    reason = "changed" if changed else "leased" if step.leased else ""
    action = "skip" if reason else step.action
    sides = (("current", step.current), ("earlier", step.earlier)) if values else ()
    shown = {name: value for name, value in sides if value is not None}
    if output is Output.JSON:
        fields = {"action": action, **json_field("key", step.key), **({"reason": reason} if reason else {})}
        for name, value in shown.items():
            fields |= json_field(f"{name}_value", value)
        return [json.dumps(fields)]
    first = f"{action:6}  {text_field(step.key)}" + (f"  ({reason})" if reason else "")
    return [first, *(f"  {name}: {text_field(value)}" for name, value in shown.items())]


def summary(earlier: str, revision: int, counts: Counter[str]) -> str:
    parts = [f"{keys(counts[name])} {text}" for name, text in _COUNTS.items() if counts[name]]
    return f"From revision {revision} back to {earlier}: {', '.join(parts) or 'nothing to undo'}."


def keys(count: int) -> str:
    return plural(count, "key")
