"""Values of generated types read back unchanged, and the old encoding stays that of the real release c3a9aec."""

import ast
import collections
import dataclasses
import importlib.util
import json
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from tests.support import releases
from tests.support.declared_types import Declared, declared_types

from oarlock.codec import Codec, Signature, can_read, canonical, documented_schemas, same_defaults
from oarlock.codec.compiler import compile_type, crashes_msgspec
from oarlock.codec.json_schema import canonical_schema
from oarlock.codec.node import walk

examples = settings(max_examples=200, deadline=None, suppress_health_check=list(HealthCheck))


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """Loads `Codec`, `pack`, `schema_of` and `Call` from the sources of the release."""
    directory = tmp_path_factory.mktemp("release")
    releases.extract("c3a9aec", directory, "node/oarlock/typed")
    names: dict[str, Any] = {}
    with pytest.MonkeyPatch.context() as patch:
        for name in ("values", "schema"):
            spec = importlib.util.spec_from_file_location(f"old_{name}", directory / f"node/oarlock/typed/{name}.py")
            module = importlib.util.module_from_spec(spec)
            patch.setitem(sys.modules, spec.name, module)
            spec.loader.exec_module(module)
            names |= vars(module)
        tree = ast.parse((directory / "node/oarlock/typed/declared.py").read_text())
        tree.body = [
            one
            for one in tree.body
            if getattr(one, "name", "") in ("Call", "_default")
            or isinstance(one, ast.Import)
            or getattr(one, "module", "") == "__future__"
        ]
        exec(compile(tree, "declared.py", "exec"), names)
        yield SimpleNamespace(**names)


def classes_of(value: Any) -> Any:
    """Returns the class of a value and of everything in it, because equality alone ignores many classes."""
    if isinstance(value, dict):
        return type(value), [(classes_of(key), classes_of(item)) for key, item in value.items()]
    if isinstance(value, (set, frozenset)):
        return type(value), sorted(repr(classes_of(item)) for item in value)
    if isinstance(value, (list, tuple, collections.deque)):
        return type(value), [classes_of(item) for item in value]
    is_record = isinstance(value, (msgspec.Struct, pydantic.BaseModel)) or dataclasses.is_dataclass(value)
    if is_record or hasattr(value, "__attrs_attrs__"):
        return type(value), classes_of(value.a), classes_of(value.b)
    return type(value), getattr(value, "utcoffset", lambda: None)()


def has_overlap(declared: Any) -> bool:
    """Returns True if a union in the type may read a value back as an equal value of a different class."""
    return '"anyOf"' in Codec(declared, "rows").schema or " | " in repr(declared)


def echo_of(declared: Any) -> Callable[..., Any]:
    def echo(self: Any, value: declared, count: int = 1) -> declared:
        return value

    return echo


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except Exception as error:
        return type(error), str(error)


@pytest.mark.long
@examples
@given(declared_types(), st.data())
def test_values_arguments_and_results_read_back_unchanged(declared: Declared, data: st.DataObject) -> None:
    codec, signature = Codec(declared.type, "rows"), Signature("echo", echo_of(declared.type), {})
    json.dumps(documented_schemas([signature], "#/{name}"))
    respaced = json.dumps(json.loads(codec.schema), indent=1)  # A different text avoids the shortcut for equal schemas.
    assert can_read(respaced, codec.schema)
    assert same_defaults(respaced, codec.schema)
    for value in data.draw(st.lists(declared.values, min_size=1, max_size=3)):
        stored = codec.encode(value)
        found = codec.decode(stored)
        assert found == value
        assert has_overlap(declared.type) or classes_of(found) == classes_of(value)
        assert codec.encode(found) == stored
        assert codec.canonical(found) == codec.canonical(codec.decode(stored))
        assert codec.fits(value, respaced)

        arguments = signature.bind((value,), {})
        assert arguments == {"value": value}
        assert signature.decode(signature.encode(arguments)) == arguments
        assert signature.from_json(signature.to_json(arguments)) == arguments

        body = signature.encode_result(value)
        assert signature.decode_result(body) == value
        response = json.loads(b'{"result":%b}' % signature.result_response(body))
        assert signature.result_from_json(response["result"]) == value
        assert signature.result_from_json(json.loads(signature.value_json(value))) == value


@examples
@given(declared_types(), st.data())
def test_old_encoding_and_schemas_equal_those_of_the_release(release: Any, declared: Declared, data: Any) -> None:
    codec, function = Codec(declared.type, "rows"), echo_of(declared.type)
    signature = Signature("echo", function, {})
    if crashes_msgspec(walk(compile_type(declared.type, "rows"))):
        return
    try:
        old, schema = release.Codec(declared.type), release.schema_of(declared.type)
    except TypeError:
        assert codec.legacy is codec
        assert signature.legacy is None
        return
    call = release.Call("echo", function, SimpleNamespace(since=1), {})
    assert (codec.schema, signature.schema, codec.legacy.mutable) == (schema, call.schema, old.mutable)
    generated = canonical_schema(compile_type(declared.type, "rows"))
    assert can_read(schema, generated), "a type that gains a newly supported field must stay comparable"
    for value in data.draw(st.lists(declared.values, min_size=1, max_size=3)):
        stored, bound = outcome(old.encode, value), outcome(call.bind, value)
        assert outcome(codec.legacy.encode, value) == stored
        assert outcome(signature.legacy.bind, value) == bound
        if isinstance(stored, bytes):
            assert codec.decode(stored) == signature.decode_result(stored) == old.decode(stored)
            assert codec.canonical(value) == canonical.canonical(value, canonical.Options()) == stored
        if isinstance(bound, bytes):
            assert signature.canonical(signature.bind((value,), {})) == bound
            assert signature.decode(bound) == {"value": call.decode(bound).value}
            body = outcome(msgspec.json.encode, {"value": value})
            parsed = outcome(lambda text: release.pack(msgspec.json.decode(text, type=call.arguments)), body)
            if isinstance(parsed, bytes):
                assert signature.fingerprint(signature.from_json(body)) == parsed
