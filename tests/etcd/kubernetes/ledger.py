"""Records the writes that kube-apiserver acknowledged, and compares them with a view of the objects."""

from collections.abc import Mapping
from dataclasses import dataclass, field

View = Mapping[str, int]  # The resource version of each object, by name.


@dataclass
class Ledger:
    """Each object is created at most once and never updated, so its resource version is that of its creation."""

    created: dict[str, int] = field(default_factory=dict)
    deleted: set[str] = field(default_factory=set)
    unknown: set[str] = field(default_factory=set)  # A request for the object failed, and may have been applied.

    def violations(self, view: View) -> list[str]:
        found = [f"{name} was never created" for name in view.keys() - self.created.keys() - self.unknown]
        found += [f"{name} exists although it was deleted" for name in self.deleted & view.keys()]
        found += [f"{name} is lost" for name in self.created.keys() - self.deleted - self.unknown - view.keys()]
        found += [
            f"{name} has the version {view[name]} instead of {version}"
            for name, version in self.created.items()
            if view.get(name, version) != version
        ]
        return sorted(found)
