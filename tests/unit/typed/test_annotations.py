"""A machine's annotations are evaluated late, with or without a future import."""

import importlib
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from oarlock.codec import hints
from oarlock.codec.signature import Signature
from oarlock.testing import LocalMember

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


SHADOWING = """
from dataclasses import dataclass
from datetime import date
from oarlock import Machine, Table, command, query

@dataclass
class Visit:
    pages: list[str]
    def list(self): ...

class Listing:
    @query
    def list(self) -> list[str]:
        return sorted(self.visits.keys())

class Shop(Listing, Machine):
    tags: Table[str, set[str]]
    visits: Table[str, Visit]
    days: Table[str, date]
    @command
    def set(self, name: str, tags: set[str], day: date) -> int:
        self.tags[name], self.visits[name], self.days[name] = tags, Visit([name]), day
        return len(tags)
    @query
    def date(self, name: str) -> date:
        return self.days[name]
"""


def test_methods_may_have_the_names_of_types(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shadowing.py").write_text(SHADOWING)
    monkeypatch.syspath_prepend(tmp_path)
    shop = importlib.import_module("shadowing").Shop
    with LocalMember(shop) as member:
        assert member.do(shop.set, "ada", {"new", "vip"}, date(2027, 1, 8)) == 2
        assert member.query(shop.list) == ["ada"]
        assert member.query(shop.date, "ada") == date(2027, 1, 8)


def test_a_client_tolerates_a_parameter_type_that_only_a_type_checker_knows() -> None:
    def order(self, item: Item, count: int) -> None: ...  # noqa: F821

    assert hints.function_hints(order, {}) == {"item": hints.UNRESOLVED, "count": int, "return": type(None)}
    Signature("order", order, {})
