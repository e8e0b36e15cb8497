"""The manual lists every reason that a condition can have, and every setting of the operator."""

import ast
import pathlib
import re
from collections.abc import Iterator

from tests.support import manual

from oarlock.cluster.problems import CATALOG
from oarlock_operator.settings import Settings

CATALOG_REASONS = {reason for problem in CATALOG for reason in problem.reasons}
ROOT = pathlib.Path(__file__).resolve().parents[2]
SOURCES = ROOT / "operator/oarlock_operator"
SETTINGS = manual.page("reference/operator-settings.md")
CONDITIONS = manual.page("reference/conditions.md")


def first_words(call: ast.Call, at: int) -> Iterator[str]:
    """The string constants that this argument of a call may have."""
    if len(call.args) > at:
        for node in ast.walk(call.args[at]):
            if (
                isinstance(node, ast.Constant)
                and isinstance(node.value, str)
                and re.fullmatch("[A-Z][A-Za-z]+", node.value)
            ):
                yield node.value


def reasons() -> set[str]:
    """Every reason of a Wait (which becomes one of Progressing), and every one that `conditions` says."""
    found = set(CATALOG_REASONS)
    for path in SOURCES.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                found |= (
                    set(first_words(node, {"Wait": 0, "Pending": 0, "make_condition": 1, "Verdict": 1}[node.func.id]))
                    if node.func.id in ("Wait", "Pending", "make_condition", "Verdict")
                    else set()
                )
            elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "as_wait":
                found |= set(first_words(node, 0))
    return found


def documented_reasons() -> set[str]:
    """The reasons that stand in the first column of the tables."""
    rows = [line.split("|")[1] for line in CONDITIONS.splitlines() if re.match(r"\| (True|False|Unknown)", line)]
    return {reason for row in rows for reason in re.findall("`([A-Za-z]+)`", row)}


def test_every_reason_is_explained() -> None:
    code = reasons()
    assert {"Idle", "QuorumHealthy", "CannotReplace", "EvictionRefused"} <= code, "the reader of the sources is blind"
    assert code - documented_reasons() == set()


def test_every_documented_reason_exists_in_the_sources() -> None:
    text = "".join(path.read_text() for path in SOURCES.rglob("*.py"))
    assert {reason for reason in documented_reasons() if f'"{reason}"' not in text} <= CATALOG_REASONS


def test_every_setting_is_listed_with_its_default() -> None:
    for name, field in Settings.model_fields.items():
        row = re.search(rf"\| `OARLOCK_OPERATOR_{name.upper()}` \| (.*?) \|", SETTINGS)
        assert row, f"{name} is not in docs/reference/operator-settings.md"
        if field.default_factory is None and field.default != "":
            assert row[1] == f"`{field.default}`"
