"""Evaluates label selectors in the same way as Kubernetes."""

from collections.abc import Mapping
from typing import Any


def selects(selector: Mapping[str, Any] | None, labels: Mapping[str, str]) -> bool:
    """Returns True if the selector matches the labels.

    As in policy/v1, an empty selector matches everything and a missing selector matches nothing. An entry in
    `matchExpressions` counts as a match if its `operator` field has an unknown value.
    """
    if selector is None:
        return False
    expressions = selector.get("matchExpressions") or []
    same = all(labels.get(key) == value for key, value in (selector.get("matchLabels") or {}).items())
    return same and all(_matches_expression(expression, labels) for expression in expressions)


def _matches_expression(expression: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    value, desired = labels.get(expression["key"]), expression.get("values") or []
    match expression["operator"]:
        case "In":
            return value in desired
        case "NotIn":
            return value not in desired
        case "Exists":
            return value is not None
        case "DoesNotExist":
            return value is None
        case _:
            return True
