"""docs/development/architecture.md names only files, classes and methods that exist."""

import ast
import re
from pathlib import Path

import pytest

from oarlock.wire.admin_models import State
from oarlock_operator.planner.rules.rolling_update.states import UpdateState

ROOT = Path(__file__).parents[3]
SOURCES = [*(ROOT / "node").rglob("*.py"), *(ROOT / "operator").rglob("*.py")]
NAMES = set(re.findall(r"`([\w./]+)`", (ROOT / "docs/development/architecture.md").read_text()))


def test_files_named_on_the_architecture_page_exist() -> None:
    files = {name for name in NAMES if name.endswith(".py")}
    assert len(files) > 30
    assert [name for name in files if not any(path.as_posix().endswith(f"/{name}") for path in SOURCES)] == []


@pytest.mark.slow
def test_classes_and_methods_named_on_the_architecture_page_exist() -> None:
    classes = [node for path in SOURCES for node in ast.parse(path.read_text()).body if isinstance(node, ast.ClassDef)]
    defined = {one.name for one in classes} | {state.value for state in (*State, *UpdateState)}
    defined |= {f"{one.name}.{method.name}" for one in classes for method in one.body if hasattr(method, "name")}
    mentioned = {name for name in NAMES if re.match("[A-Z][a-z]", name)}
    assert len(mentioned) > 30
    assert mentioned - defined == set()
