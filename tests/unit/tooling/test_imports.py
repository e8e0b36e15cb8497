"""Test modules share helpers through support modules, and never import each other."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
TEST_IMPORT = re.compile(r"^ *(?:from|import) (?:tests|\.)(?:[\w., ]*|\S* import \([^)]*)\btest_\w+", re.MULTILINE)


@pytest.mark.parametrize(
    "source",
    [
        "from tests.unit.tls.test_tls import listening",
        "from tests.unit import tls_support, test_tls",
        "from tests.unit import (\n    test_tls,\n)",
        "from .test_tls import listening",
        "def later():\n    import tests.unit.tls.test_tls",
    ],
)
def test_import_of_a_test_module_is_recognized(source: str) -> None:
    assert TEST_IMPORT.search(source)


def test_no_module_imports_a_test_module() -> None:
    imports = [
        f"{path.relative_to(ROOT)}: {statement}"
        for directory in ("tests", "tools", "benchmarks")
        for path in (ROOT / directory).rglob("*.py")
        for statement in TEST_IMPORT.findall(path.read_text())
    ]
    assert not imports, "Move the shared helpers into the directory's support.py, or into tests/support."
