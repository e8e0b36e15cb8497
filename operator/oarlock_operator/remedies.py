"""Formats the commands that both the conditions and `kubectl raft doctor` advise."""

from __future__ import annotations

from decimal import Decimal


def double_size(size: str) -> str:
    """Returns a quantity multiplied by two, such as `20Gi` for `10Gi`."""
    number = size.rstrip("KMGTPEkmi")
    return f"{(Decimal(number) * 2).normalize():f}{size[len(number) :]}"


def format_expansion_command(name: str, namespace: str, size: str) -> str:
    """Returns the command that doubles the volumes of a cluster whose `spec.storage.size` is `size`."""
    patch = f'{{"spec":{{"storage":{{"size":"{double_size(size)}"}}}}}}'
    return f"kubectl -n {namespace} patch raft/{name} --type=merge -p '{patch}'"
