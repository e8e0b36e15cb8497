"""A machine's annotations are evaluated late, with or without a future import."""

from typing import Any

import pytest

HEADERS = pytest.mark.parametrize("header", ["", "from __future__ import annotations\n"], ids=["plain", "future"])


def define(header: str, body: str) -> Any:
    source = f"{header}from typing import ClassVar\nfrom oarlock import Machine, Table\nclass Shop(Machine):\n{body}"
    names: dict[str, Any] = {"__name__": "shop"}
    exec(compile(source, "shop.py", "exec", dont_inherit=True), names)
    return names["Shop"]


@HEADERS
def test_other_annotations_may_use_names_that_only_a_type_checker_knows(header: str) -> None:
    assert list(define(header, "    log: ClassVar[Logger]\n    stock: Table[str, int]")._fields) == ["stock"]


@pytest.mark.parametrize("value", ["Item", "list[Item]", "Item | None"])
@HEADERS
def test_table_of_an_undefined_type_is_rejected_with_its_name(header: str, value: str) -> None:
    with pytest.raises(TypeError, match=r"Shop\.stock: name 'Item' is not defined"):
        define(header, f"    stock: Table[str, {value}]")
