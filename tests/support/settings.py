"""Changes a member's settings in tests."""

from dataclasses import fields, replace
from typing import Any

from oarlock.runtime.settings import NodeSettings, Tuning


def override(settings: NodeSettings, **changes: Any) -> NodeSettings:
    """Returns a copy of `settings`. Each change names a field of either `NodeSettings` or `Tuning`."""
    tuning = {field.name: changes.pop(field.name) for field in fields(Tuning) if field.name in changes}
    return replace(settings, tuning=replace(settings.tuning, **tuning), **changes)
