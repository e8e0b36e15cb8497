"""The check of the released interfaces reports each kind of break, and accepts additions."""

from __future__ import annotations

import json
import re
from enum import Enum
from pathlib import Path
from typing import Any

import pytest
import typer
from tools.interfaces import charts, items
from tools.interfaces.__main__ import HERE, ROOT, check, record
from tools.interfaces.commands import describe_app
from tools.interfaces.comparison import find_breaks
from tools.interfaces.openapi import describe_document
from tools.interfaces.python_api import describe_class
from tools.interfaces.schemas import SchemaReader

TEXT, NULL = {"type": "string"}, {"type": "null"}
FIELD = {"properties": {"a": TEXT}}
REQUIRED_FIELD = FIELD | {"required": ["a"]}


def report(old: Any, new: Any) -> str:
    return "\n".join(find_breaks(items.collect(old), items.collect(new)))


def assert_narrows(describe: Any, wide: Any, narrow: Any, message: str) -> None:
    """Also checks that the opposite change passes."""
    assert message in report(describe(wide), describe(narrow))
    assert report(describe(narrow), describe(wide)) == ""


@pytest.mark.parametrize(
    ("wide", "narrow", "message"),
    [
        (FIELD, {}, "x.a: removed"),
        ({"items": FIELD}, {"items": {}}, "x[].a: removed"),
        ({"additionalProperties": FIELD}, {"additionalProperties": {}}, "x.*.a: removed"),
        ({"properties": {"b": REQUIRED_FIELD}}, {}, "x.b: removed"),
        ({"anyOf": [REQUIRED_FIELD, {"required": ["b"]}]}, REQUIRED_FIELD, "x.b: removed"),
        (FIELD, REQUIRED_FIELD, "x.a: required"),
        ({"type": "number"}, {"type": "integer"}, "type"),
        ({"anyOf": [TEXT, NULL]}, TEXT, "type"),
        ({"enum": ["a", "b"]}, {"const": "a"}, "enum"),
        ({}, {"enum": ["a"]}, "enum"),
        ({}, {"minimum": 0}, "minimum changed from unset to 0"),
        ({"minimum": 0}, {"minimum": 1}, "minimum"),
        ({"maximum": 2}, {"maximum": 1}, "maximum"),
        ({"anyOf": [TEXT, NULL]}, {"anyOf": [TEXT | {"maxLength": 1}, NULL]}, "maxLength"),
        ({"default": False}, {}, "default"),
        ({}, {"pattern": "a"}, "new rule pattern a"),
        ({}, {"x-kubernetes-validations": [{"rule": "self == oldSelf"}]}, "new rule self == oldSelf"),
        ({}, {"additionalProperties": False}, "no unknown fields"),
        ({"x-kubernetes-preserve-unknown-fields": True}, {}, "preserve-unknown-fields"),
    ],
)
def test_schema_may_only_widen(wide: Any, narrow: Any, message: str) -> None:
    assert_narrows(lambda schema: SchemaReader().items("x", schema), wide, narrow, message)


def test_new_field_of_a_released_object_must_be_optional() -> None:
    old, new = (SchemaReader().items("x", {"items": element}) for element in ({}, REQUIRED_FIELD))
    assert report(old, new) == "x[].a: new and required"


def test_changed_default_of_a_helm_value_is_reported(tmp_path: Path) -> None:
    def chart(size: int) -> Any:
        (tmp_path / "db/values.yaml").write_text(json.dumps({"storage": {"size": size}}))
        return list(charts.describe(tmp_path))

    (tmp_path / "db").mkdir()
    (tmp_path / "db/values.schema.json").write_text("{}")
    assert report(chart(1), chart(2)) == "helm db.storage.size: default changed from 1 to 2"


def route(changes: dict[str, Any]) -> Any:
    content = {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Result"}}}}
    operation = {"operationId": "get", "responses": {"200": content}} | changes
    paths = {path: {"get": operation} for path in changes.get("paths", ["/a"])}
    return describe_document("http", {"paths": paths, "components": {"schemas": {"Result": changes.get("result", {})}}})


@pytest.mark.parametrize(
    ("wide", "narrow", "message"),
    [
        ({"paths": ["/a", "/b"]}, {}, "GET /b: removed"),
        ({"parameters": [{"in": "query", "name": "limit"}]}, {}, "query:limit: removed"),
        ({"requestBody": {}}, {"requestBody": {"required": True}}, "body: required"),
        ({"result": REQUIRED_FIELD}, {}, "200.a: removed"),
        ({"result": REQUIRED_FIELD}, {"result": FIELD}, "200.a: always"),
        ({"result": TEXT}, {"result": {"anyOf": [TEXT, NULL]}}, "200: returns"),
        ({"result": {"properties": {"next": {"$ref": "#/Result"}}}}, {}, "200.next: removed"),
    ],
)
def test_route_keeps_its_requests_and_responses(wide: Any, narrow: Any, message: str) -> None:
    assert_narrows(route, wide, narrow, message)


def cli(parameters: str) -> Any:
    names = vars(typer) | {"One": Enum("One", {"a": "a"}), "Two": Enum("Two", {"a": "a", "b": "b"})}
    exec(f"def run({parameters}): ...", names)
    app = typer.Typer()
    app.command()(names["run"])
    return describe_app("run", app)


@pytest.mark.parametrize(
    ("wide", "narrow", "message"),
    [
        ("a: int = 1", "", "--a: removed"),
        ("a: int = Option(..., '--a', '-a')", "a: int = Option()", " -a: removed"),
        ("a: int = 1", "a: int = Option()", "--a: required"),
        ("a: int = 1", "a: int = Option(1, min=0)", "minimum"),
        ("a: int = Option(1, envvar=['A', 'B'])", "a: int = Option(1, envvar='B')", "variables"),
        ("a: str", "a: int", "type"),
        ("a: Two", "a: One", "enum"),
        ("a: list[str]", "a: str", "repeatable"),
    ],
)
def test_command_may_only_accept_more(wide: str, narrow: str, message: str) -> None:
    assert_narrows(cli, wide, narrow, message)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("", "a: int = Option()", "--a: new and required"),
        ("", "a: str", "<a>: new and required"),
        ("a: str, b: str", "b: str, a: str", "position"),
        ("a: bool = False", "a: str = ''", "flag"),
    ],
)
def test_changed_command_line_is_reported(old: str, new: str, message: str) -> None:
    assert message in report(cli(old), cli(new))


def python_class(member: str, *, bases: str = "", module: str = "first") -> Any:
    names: dict[str, Any] = {"__name__": module}
    exec(f"class C({bases}):\n  pass\n  {member}", names)
    return describe_class("C", names["C"], is_constructed=True)


@pytest.mark.parametrize(
    ("wide", "narrow", "message"),
    [
        ("def f(self, a): ...", "def _f(self, a): ...", "C.f: removed"),
        ("def __enter__(self): ...", "", "C.__enter__: removed"),
        ("def __init__(self, a=1): ...", "", "C a: removed"),
        ("def __init__(self): self.owner = 1", "def __init__(self): self._owner = 1", "C.owner: removed"),
        ("def f(self, a=None): ...", "def f(self, a): ...", "C.f a: required"),
        ("def f(self, a): ...", "def f(self, *, a): ...", "position"),
        ("def f(self, *a): ...", "def f(self): ...", "*args: removed"),
        ("def f(self, **a): ...", "def f(self): ...", "**kwargs: removed"),
    ],
)
def test_python_class_may_only_offer_more(wide: str, narrow: str, message: str) -> None:
    assert_narrows(python_class, wide, narrow, message)


@pytest.mark.parametrize(
    ("new", "message"),
    [
        ("def f(self, c=1, b=2): ...", "C.f a: removed"),
        ("def f(self, a=1, /, b=2): ...", "C.f a: removed"),
        ("def f(self, b=2, a=1): ...", "position changed from 0 to 1"),
        ("def f(self, a=1, b=3): ...", "default"),
        ("def f(self, a=1, b=2, *, c): ...", "C.f c: new and required"),
        ("async def f(self, a=1, b=2): ...", '"call" to "await"'),
        ("async def f(self, a=1, b=2): yield", '"call" to "async for or with"'),
        ("f = property()", '"call" to "attribute"'),
    ],
)
def test_changed_method_is_reported(new: str, message: str) -> None:
    assert message in report(python_class("def f(self, a=1, b=2): ..."), python_class(new))


def test_exception_keeps_its_base_classes() -> None:
    assert_narrows(lambda base: python_class("def __init__(self): ...", bases=base), "KeyError", "Exception", "bases")


def test_positional_only_parameter_may_be_renamed() -> None:
    assert report(python_class("def f(self, a, /): ..."), python_class("def f(self, b, /): ...")) == ""


def test_class_may_move_to_another_module() -> None:
    method = "def f(self, a=object()): ..."
    assert report(python_class(method), python_class(method, module="second")) == ""


def test_break_is_recorded_only_for_a_new_version_and_with_a_reason(tmp_path: Path) -> None:
    released, accepted = tmp_path / "released.txt", tmp_path / "accepted.toml"
    released.write_text(before := items.render("1.0.0", {"a": {}}))
    accepted.write_text("'a: removed' = ''")
    assert record(tmp_path, {"b": {}}, "1.1.0") == ["a: removed"]
    accepted.write_text("# Comment\n'a: removed' = 'It was insecure.'")
    assert "unused entry" in check(tmp_path, {"a": {}})[0]
    assert "already been recorded" in record(tmp_path, {"b": {}}, "1.0.0")[0]
    assert released.read_text() == before
    assert record(tmp_path, {"b": {}}, "1.1.0") == []
    assert (items.parse(released.read_text()), accepted.read_text()) == (("1.1.0", {"b": {}}), "# Comment\n")


def test_list_describes_the_newest_release_in_the_changelog() -> None:
    newest, *_ = re.findall(r"^## (\d\S+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert items.parse((HERE / "released.txt").read_text())[0] == newest
