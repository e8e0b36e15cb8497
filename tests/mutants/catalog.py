"""The mutants, and a copy of the sources with one of them. README.md says what the fields of bugs/*.toml mean.

Rule of this module: an edit whose old text does not occur exactly once in its file is a failure: it has no effect.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import cache_from_source
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

ROOT = Path(__file__).resolve().parents[2]
DIRECTORY = Path(__file__).parent / "bugs"
PACKAGES = ("raft", "storage", "runtime", "peers", "machine", "coordination", "recovery", "edges", "operator")
FEATURES = tuple(sorted(path.stem for path in DIRECTORY.glob("*.toml") if path.stem not in PACKAGES))
GROUPS = (*PACKAGES, *FEATURES)
SOURCES = ("node", "operator")


COORDINATION = frozenset({"sum", "lease", "lock", "watch"})
"""Oracles of tests/simulation/scenarios/coordination.py."""
KUBERNETES = frozenset({"etcd read", "etcd txn", "etcd compaction", "etcd watch"})
"""Oracles of tests/simulation/scenarios/kubernetes.py."""


class DoesNotApply(Exception):
    """The sources have moved on: the edit must too."""


class Edit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    file: str  # from the root of the checkout
    old: str
    new: str


class Mutant(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    what: str
    source: str
    caught_by: tuple[str, ...]
    edits: tuple[Edit, ...] = msgspec.field(name="edit")
    seed: int = 0

    @property
    def test(self) -> str:
        """The one that must catch it; "" where scenarios must."""
        return self.caught_by[0] if self.caught_by[0].startswith("tests/") else ""

    @property
    def harness(self) -> str:
        """Whose scenarios have the oracles that must catch it (runner.py)."""
        if self.edits[0].file.startswith("operator/"):
            return "operator"
        if not KUBERNETES.isdisjoint(self.caught_by):
            return "kubernetes"
        return "simulation" if COORDINATION.isdisjoint(self.caught_by) else "coordination"


class _MutantFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    mutants: tuple[Mutant, ...] = msgspec.field(name="bug")


def mutants_of(group: str) -> tuple[Mutant, ...]:
    return msgspec.toml.decode((DIRECTORY / f"{group}.toml").read_bytes(), type=_MutantFile).mutants


def all_mutants() -> list[Mutant]:
    return [mutant for group in GROUPS for mutant in mutants_of(group)]


def edited(mutant: Mutant) -> dict[str, str]:
    """The text of each file that the bug changes. Raises DoesNotApply."""
    texts: dict[str, str] = {}
    for file, old, new in map(msgspec.structs.astuple, mutant.edits):
        path = ROOT / file
        text = texts.get(file) or (path.read_text() if path.exists() else "")
        if text.count(old) != 1:
            raise DoesNotApply(f"{mutant.name}: {text.count(old)} places in {file} read:\n{old}")
        texts[file] = text.replace(old, new)
    return texts


@contextmanager
def applied(mutant: Mutant) -> Iterator[dict[str, str]]:
    """The environment of a Python that imports the sources with this bug. Raises DoesNotApply."""
    texts = edited(mutant)
    with TemporaryDirectory(prefix="oarlock-mutant-") as directory:
        for source in SOURCES:  # with what Python has compiled of them, but for the files that are edited
            shutil.copytree(ROOT / source, Path(directory, source))
        for file, text in texts.items():
            Path(directory, file).write_text(text)
            Path(cache_from_source(f"{directory}/{file}")).unlink(missing_ok=True)
        paths = (*(f"{directory}/{source}" for source in SOURCES), str(ROOT))
        yield {**os.environ, "PYTHONPATH": os.pathsep.join(paths), "OARLOCK_MUTATED": directory}
