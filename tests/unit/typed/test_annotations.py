"""A machine's annotations may be evaluated late: always on Python 3.14, and with a future import before that."""

from __future__ import annotations

import sys
from typing import Any

import pytest

HEADER = "" if sys.version_info >= (3, 14) else "from __future__ import annotations\n"


def define(body: str) -> Any:
    source = f"{HEADER}from typing import ClassVar\nfrom oarlock import Machine, Table\nclass Shop(Machine):\n{body}"
    names: dict[str, Any] = {"__name__": "shop"}
    exec(compile(source, "shop.py", "exec", dont_inherit=True), names)
    return names["Shop"]


def test_other_annotations_may_use_names_that_only_a_type_checker_knows() -> None:
    assert list(define("    log: ClassVar[Logger]\n    stock: Table[str, int]")._fields) == ["stock"]


@pytest.mark.parametrize("value", ["Item", "list[Item]", "Item | None"])
def test_table_of_an_undefined_type_is_rejected_with_its_name(value: str) -> None:
    with pytest.raises(TypeError, match=r"Shop\.stock: name 'Item' is not defined"):
        define(f"    stock: Table[str, {value}]")
