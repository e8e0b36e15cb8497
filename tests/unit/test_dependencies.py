"""Checks that pyproject.toml declares every package that Oarlock imports, even if another dependency installs it."""

import ast
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]

OWN = {"oarlock", "oarlock_operator", "oarlock_kubectl"}
DISTRIBUTIONS = {"google": "protobuf", "yaml": "pyyaml"}


def imported_packages(node: ast.AST) -> Iterator[str]:
    """Yields the top-level name of each absolute import, unless only type checkers see that import."""
    if isinstance(node, ast.Import):
        yield from (alias.name.partition(".")[0] for alias in node.names)
    elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
        yield node.module.partition(".")[0]
    elif not isinstance(node, ast.expr):
        is_for_types = isinstance(node, ast.If) and getattr(node.test, "id", "") == "TYPE_CHECKING"
        for child in node.orelse if is_for_types else ast.iter_child_nodes(node):
            yield from imported_packages(child)


def test_deferred_imports_count_but_imports_for_type_checkers_do_not() -> None:
    source = "import a.b\nfrom .c import d\ndef f(): from e.f import g\nif TYPE_CHECKING: import h\nelse: import i"
    assert list(imported_packages(ast.parse(source))) == ["a", "e", "i"]


@pytest.mark.slow
@pytest.mark.parametrize(("directory", "extras"), [("node", ["archive"]), ("operator", ["archive", "operator"])])
def test_imported_packages_are_declared(directory: str, extras: list[str]) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    optional = [line for extra in extras for line in project["optional-dependencies"][extra]]
    declared = {canonicalize_name(Requirement(line).name) for line in project["dependencies"] + optional}
    importers = {
        canonicalize_name(DISTRIBUTIONS.get(name, name)): path
        for path in (ROOT / directory).rglob("*.py")
        for name in set(imported_packages(ast.parse(path.read_text()))) - sys.stdlib_module_names - OWN
    }
    assert "pydantic" in importers
    assert {name: path for name, path in importers.items() if name not in declared} == {}
