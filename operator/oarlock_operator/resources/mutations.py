"""Recognizes what admission policies have changed in a child object. This module is pure.

If the response to a write differs from the manifest, another write would have the same result. The operator therefore
records a hash of the differences in an annotation, and the object matches for as long as it has exactly these
differences. A later edit changes the hash, and is reverted as usual.

* A policy may change templates, labels and annotations, and may add items to lists. Any other change, such as that of
  a Service's type or a budget's `minAvailable`, means that the spec is not in effect. It counts as a failed write.
* If a policy is added or removed while a cluster runs, the next write gives an unchanged Pod template a new revision.
  A second annotation lists the earlier revisions, so that their Pods do not become outdated. It is valid only for the
  template that this write stored, so `kubectl rollout restart` still has its effect.
* If that list is missing, the result is one ordinary rolling update. That happens if the operator stops between its two
  requests, or if another client's write is the first that the policy changes.
* Policies must be idempotent, as Kubernetes requires.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .. import names
from ..api.base import Manifest
from . import network_policy
from .common import compute_hash, covers

_CHANGEABLE = (
    *("metadata.labels.", "metadata.annotations.", "spec.template.", "spec.volumeClaimTemplates"),
    *("spec.revisionHistoryLimit", "spec.strategy."),
)
_OWN_KEYS = (f"metadata.labels.{names.GROUP}/", f"metadata.annotations.{names.GROUP}/")
_MAX_FIELDS = 5  # in a message


class _Difference(NamedTuple):
    path: str
    live: Any
    desired: Any


class _Record(NamedTuple):
    """The words of `names.MUTATED_ANNOTATION`."""

    differences_hash: str = ""
    template_hash: str = ""
    fields: str = ""


@dataclass(frozen=True, slots=True)
class EarlierTemplate:
    """How Kubernetes stored a Pod template before, and the revisions of the Pods that were created from it."""

    body: Manifest = field(repr=False)
    revisions: frozenset[str]


def matches(live: Manifest | None, desired: Manifest) -> bool:
    """Returns True if the live object has the desired state, apart from the recorded and accepted mutations."""
    if live is None:
        return False
    differences = _list_differences(live, desired)
    return not differences or (
        all(map(_is_accepted, differences)) and compute_hash(differences) == _read_record(live).differences_hash
    )


def has_template(live: Manifest, template: Manifest) -> bool:
    """Returns True if nobody has changed the fields of `template` since the operator wrote it to the StatefulSet."""
    stored = live["spec"]["template"]
    return covers(stored, template) or _hash_template(stored) == _read_record(live).template_hash


def read_equivalent_revisions(live: Manifest, template: Manifest) -> frozenset[str]:
    """Returns the revisions that differ from the stored Pod template `template` only because of admission policies."""
    words = _read_annotation(live, names.REVISIONS_ANNOTATION).split()
    return frozenset(words[1:] if words and words[0] == _hash_template(template) else ())


def build_annotations(stored: Manifest, desired: Manifest, earlier: EarlierTemplate | None) -> dict[str, str | None]:
    """Returns the annotations to change after a write of `desired` has returned `stored`. None removes a key."""
    if not _read_annotation(desired, names.DESIRED_ANNOTATION):  # The manifest is only a part of a PVC.
        return {}
    accepted = list(filter(_is_accepted, _list_differences(stored, desired)))
    template_hash = _hash_template(stored.get("spec", {}).get("template", {}))
    record = _Record(compute_hash(accepted), template_hash, _join_paths(accepted))
    wanted = {names.MUTATED_ANNOTATION: " ".join(record) if accepted else ""}
    if earlier is not None and (len(earlier.revisions) > 1 or _hash_template(earlier.body) != template_hash):
        wanted[names.REVISIONS_ANNOTATION] = " ".join((template_hash, *sorted(earlier.revisions)))
    return {key: value or None for key, value in wanted.items() if value != _read_annotation(stored, key)}


def describe_accepted(live: Manifest) -> str:
    """Lists the fields whose mutation the operator has accepted."""
    return _read_record(live).fields


def describe_overridden(stored: Manifest, desired: Manifest) -> str:
    """Lists the fields whose mutation the operator cannot accept."""
    return _join_paths([found for found in _list_differences(stored, desired) if not _is_accepted(found)])


def describe_changes(live: Manifest, desired: Manifest) -> str:
    """Lists the fields that a write would change. Like the other lists, it has no values, which may be secret."""
    differences = _list_differences(live, desired)
    hidden = (names.DESIRED_ANNOTATION, names.TEMPLATE_ANNOTATION, names.IMAGE_ANNOTATION)
    return _join_paths([found for found in differences if not found.path.endswith(hidden)])


def _list_differences(live: Manifest, desired: Manifest) -> list[_Difference]:
    differences = [found for found in _compare(live, desired, "") if found.path != "metadata.resourceVersion"]
    if desired["kind"] == "NetworkPolicy":
        differences += [
            _Difference(f"spec.{name}", live["spec"].get(name), desired["spec"][name])
            for name in network_policy.list_changed_fields(live, desired)
        ]
    return sorted(differences, key=lambda found: found.path)


def _compare(live: Any, desired: Any, path: str) -> Iterator[_Difference]:
    if covers(live, desired):
        return
    if isinstance(live, dict) and isinstance(desired, dict):
        for key, value in desired.items():
            if value or key in live:
                yield from _compare(live.get(key), value, f"{path}.{key}" if path else key)
    elif isinstance(live, list) and isinstance(desired, list) and len(live) == len(desired):
        for index, value in enumerate(desired):
            yield from _compare(live[index], value, f"{path}[{index}]")
    else:
        yield _Difference(path, live, desired)


def _is_accepted(difference: _Difference) -> bool:
    path, live, desired = difference
    if path.startswith(_CHANGEABLE):
        return not path.startswith(_OWN_KEYS)
    return isinstance(desired, list) and _extends(live, desired)


def _extends(live: Any, desired: Any) -> bool:
    """Like `covers`, but a list may have additional items."""
    if isinstance(live, list) and isinstance(desired, list):
        return all(any(_extends(item, wanted) for item in live) for wanted in desired)
    if isinstance(live, dict) and isinstance(desired, dict):
        return all(_extends(live.get(key), value) for key, value in desired.items() if value or key in live)
    return covers(live, desired)


def _join_paths(differences: list[_Difference]) -> str:
    paths = list(dict.fromkeys(found.path for found in differences))
    return ", ".join(paths[:_MAX_FIELDS]) + (" and others" if len(paths) > _MAX_FIELDS else "")


def _hash_template(template: Manifest) -> str:
    meta = template.get("metadata", {})
    return compute_hash([meta.get("labels"), meta.get("annotations"), template.get("spec")])


def _read_record(live: Manifest) -> _Record:
    return _Record(*_read_annotation(live, names.MUTATED_ANNOTATION).split(maxsplit=2))


def _read_annotation(manifest: Manifest, key: str) -> str:
    return str((manifest["metadata"].get("annotations") or {}).get(key, ""))
