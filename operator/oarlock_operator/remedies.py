"""Formats the commands that both the conditions and `kubectl raft doctor` advise."""

from collections.abc import Sequence
from decimal import Decimal
from typing import NamedTuple


def double_size(size: str) -> str:
    """Returns a quantity multiplied by two, such as `20Gi` for `10Gi`."""
    number = size.rstrip("KMGTPEkmi")
    return f"{(Decimal(number) * 2).normalize():f}{size[len(number) :]}"


def format_expansion_command(name: str, namespace: str, size: str) -> str:
    """Returns the command that doubles the volumes of a cluster whose `spec.storage.size` is `size`."""
    patch = f'{{"spec":{{"storage":{{"size":"{double_size(size)}"}}}}}}'
    return f"kubectl -n {namespace} patch raft/{name} --type=merge -p '{patch}'"


class PodDeletion(NamedTuple):
    """The command that removes a Pod which cannot terminate, and a clause with its precondition."""

    command: str
    precondition: str

    @property
    def sentence(self) -> str:
        return f"Only if {self.precondition}, run `{self.command}`."


def advise_on_stuck_pod(name: str, namespace: str, node: str, finalizers: Sequence[str]) -> PodDeletion:
    if finalizers:
        command = f"""kubectl -n {namespace} patch pod {name} --type=merge -p '{{"metadata":{{"finalizers":null}}}}'"""
        return PodDeletion(command, f"no controller will remove the finalizers {', '.join(finalizers)}")
    command = f"kubectl -n {namespace} delete pod {name} --force --grace-period=0"
    return PodDeletion(
        command, f"Node {node} is powered off, or you have confirmed there that the Pod's process was killed"
    )
