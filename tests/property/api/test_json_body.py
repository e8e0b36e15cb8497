"""JSON bodies of the client port: whatever they are, an answer; and what is looked at beside their parser, is seen."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.property.fuzz_support import bends, mutated

from oarlock.api.http import json_body
from oarlock.api.http.errors import ApiError, to_problem
from oarlock.api.http.json_body import decode_body
from oarlock.api.kv.batch_parser import BatchBody, check_batch_body, parse_read, parse_write
from oarlock.api.kv.elections import CampaignBody, ProclaimBody
from oarlock.api.kv.keys import CompactBody
from oarlock.api.kv.leases import GrantBody
from oarlock.api.kv.locks import LockBody, TokenBody, lock_request
from oarlock.api.kv.txn_parser import Body, parse, parse_batch
from oarlock.api.limits import Limits
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError
from oarlock.service.long_operations import complete
from oarlock.service.txn.formats import PREFIX_FORMAT
from oarlock.service.txn.plans import plan_transaction

TXN = (
    b'{"if":[{"key":"a","version":{"gt":3}},{"prefix_b64":"YQ==","exists":false},{"key":"c","value":"x"}],'
    b'"then":[{"put":"a","value_b64":"MQ==","lease":"1f"},{"delete_prefix":"b/"},{"get_prefix":"c/","limit":5}],'
    b'"else":[{"txn":{"then":[{"get":"a"},{"delete_b64":"YQ"}]}}]}'
)
BATCH = b'{"operations":[{"put":"a","value":"1"},{"delete":"b"}]}'
READS = b'{"reads":[{"get":"a"},{"get_b64":"Yg==","revision":1}]}'
WRITES = (
    b'{"writes":[{"put":"a","value_b64":"Yg==","lease":"1f","if_revision":1},{"increment":"b","by":2,"ttl_seconds":5},'
    b'{"delete":"c","fence":{"name":"l","token":1}}]}'
)
LOCK = b'{"ttl_seconds":5.5,"wait_seconds":3,"owner":"me"}'


def read_txn(body: bytes) -> None:
    request = complete(parse(decode_body(body, Body), Limits()))
    complete(plan_transaction(request, RequestContext(idempotency_key="key"), PREFIX_FORMAT))


def read_batch(body: bytes) -> None:
    batch, limits = decode_body(body, BatchBody), Limits()
    check_batch_body(batch)
    parse_batch(batch.operations or [], limits)
    for read in batch.reads or ():
        parse_read(limits, read)
    for write in batch.writes or ():
        parse_write(limits, write)


def read_others(body: bytes) -> None:
    """Most of them refuse what is of another."""
    for shape in (GrantBody, CompactBody, TokenBody, ProclaimBody, CampaignBody):
        with suppress(ApiError):
            decode_body(body, shape)
    lock_request(b"name", b"", decode_body(body, LockBody))


READERS = {
    "txn": (TXN, read_txn),
    "batch": (BATCH, read_batch),
    "reads": (READS, read_batch),
    "writes": (WRITES, read_batch),
    "others": (LOCK, read_others),
}
REFUSALS = {None, (400, "invalid_argument"), (400, "empty_key"), (400, "duplicate_key"), (413, "request_too_large")}


@pytest.mark.parametrize("name", READERS)
@settings(max_examples=300, deadline=None)
@given(how=bends, noise=st.one_of(st.none(), st.binary(max_size=100)))
def test_any_body_is_parsed_or_rejected_with_a_known_error(
    name: str, how: list[tuple[str, int, int]], noise: bytes | None
) -> None:
    body, read = READERS[name]
    rejection = None
    try:
        read(mutated(body, how) if noise is None else noise)
    except (ApiError, ServiceError) as error:
        rejection = to_problem(error).status, error.code
    assert rejection in REFUSALS


@pytest.mark.parametrize("name", READERS)
def test_fuzz_seed_inputs_are_valid(name: str) -> None:
    body, read = READERS[name]
    read(body)


names = st.text('ab"\\{:é', max_size=3)
trees = st.recursive(
    st.one_of(names, st.integers(), st.booleans()),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.lists(st.tuples(names, inner), max_size=4).map(tuple)),
    max_leaves=12,
)


def written(tree: Any) -> str:
    """JSON; a tuple of pairs is an object, which may name a member twice."""
    if isinstance(tree, tuple):
        members = [f"{json.dumps(name)}: {written(value)}" for name, value in tree]
        return "{" + ", ".join(members) + "}"
    return f"[{','.join(map(written, tree))}]" if isinstance(tree, list) else json.dumps(tree, ensure_ascii=False)


def objects(tree: Any) -> Iterator[tuple[Any, ...]]:
    if isinstance(tree, tuple):
        yield tree
    for inner in [value for _, value in tree] if isinstance(tree, tuple) else tree if isinstance(tree, list) else []:
        yield from objects(inner)


def strings(tree: Any) -> int:
    if isinstance(tree, tuple):
        return sum(1 + strings(value) for _, value in tree)
    return sum(map(strings, tree)) if isinstance(tree, list) else isinstance(tree, str)


def rejects(check: Any, body: bytes) -> bool:
    try:
        check(body)
    except ApiError:
        return True
    return False


@settings(max_examples=300, deadline=None)
@given(tree=trees)
def test_duplicate_keys_in_an_object_are_detected(tree: Any) -> None:
    body = written(tree).encode()
    msgspec.json.decode(body)
    twice = any(len({name for name, _ in one}) < len(one) for one in objects(tree))
    assert rejects(json_body.check_duplicate_keys, body) == twice


@settings(max_examples=300, deadline=None)
@given(tree=trees, most=st.integers(0, 12))
def test_a_body_is_counted_by_its_objects_and_strings(tree: Any, most: int) -> None:
    """Never by what stands within a string."""
    parts = len(list(objects(tree))) + strings(tree)
    assert rejects(lambda body: json_body.check_size(body, most), written(tree).encode()) == (parts > most)


def test_the_largest_requests_of_each_kind_are_within_the_bound() -> None:
    operation = {"put": '"{' * 100, "value": "\\", "lease": "1f"}
    compare = {"key": "a", "value": {"eq": '{"a": 1}'}}
    for body in ({"operations": [operation] * 1000}, {"if": [compare] * 128, "then": [operation] * 128}):
        json_body.check_size(json.dumps(body).encode())
