"""Parses and formats Kubernetes quantities, so that different spellings such as `0.5` and `500m` compare equal."""

from decimal import Decimal

from kubernetes.utils.quantity import parse_quantity


def evaluate_quantity(text: str | int) -> Decimal:
    """Returns the numeric value of a quantity. Raises ValueError if `text` is not a valid quantity."""
    return Decimal(parse_quantity(text))  # type: ignore[no-untyped-call]  # has no annotations


def format_size(size: str | int) -> str:
    """Returns a size with a unit. Some storage drivers report capacities as plain numbers of bytes."""
    if not str(size).isdecimal():
        return str(size)
    for unit, factor in (("Ti", 2**40), ("Gi", 2**30), ("Mi", 2**20), ("Ki", 2**10)):
        if int(size) >= factor:
            return f"{round(int(size) / factor, 2):g}{unit}"
    return f"{size} bytes"
