"""What is taken apart before anything is proposed: every refusal is a 400 (or 413) with a sentence."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock import kv
from oarlock.api.http import request_values
from oarlock.api.http.errors import ApiError
from oarlock.api.limits import Limits

LIMITS = Limits()
KNOWN = frozenset({"prefix", "limit", "after"})


def test_api_size_limits_match_the_key_value_store_limits() -> None:
    """Rule 23: a client's key has the same bound in every interface."""
    assert (LIMITS.max_key_bytes, LIMITS.max_body_bytes) == (kv.MAX_KEY_BYTES, kv.MAX_VALUE_BYTES)


def test_query_values_are_parsed_as_bytes() -> None:
    parsed = request_values.parse_query(b"prefix=a%2Fb+c%FF&limit=5&after=", KNOWN)
    assert parsed == {"prefix": b"a/b c\xff", "limit": b"5", "after": b""}
    assert request_values.parse_query(b"", KNOWN) == {}
    assert request_values.parse_query(b"&&prefix&", KNOWN) == {"prefix": b""}


@pytest.mark.parametrize(
    ("query", "code", "sentence"),
    [
        (b"perfix=a", "unknown_parameter", "supported parameters: after, limit, prefix"),
        (b"prefix=a&prefix=b", "invalid_argument", "given twice"),
        (b"prefix=%zz", "invalid_argument", "two hex digits"),
        (b"%ff=1", "unknown_parameter", "unknown query parameter"),
        (b"&".join([b"prefix=a"] * 40), "invalid_argument", "more than 32"),
    ],
)
def test_invalid_query_is_rejected_with_400(query: bytes, code: str, sentence: str) -> None:
    with pytest.raises(ApiError) as refused:
        request_values.parse_query(query, KNOWN)
    assert (refused.value.status, refused.value.code) == (400, code)
    assert sentence in refused.value.detail


@pytest.mark.parametrize(
    "value", [b"1e3", b"-1", b"0", b"1001", b"", b" 5", b"5 ", b"\xd9\xa1", b"9" * 30, b"5.0", b"0x5"]
)
def test_malformed_or_out_of_range_number_is_rejected(value: bytes) -> None:
    with pytest.raises(ApiError, match="integer from 1 to 1000"):
        request_values.number({"limit": value}, "limit", 1, 1000)


def test_number_in_range_is_parsed_and_a_missing_number_is_none() -> None:
    assert request_values.number({"limit": b"1000"}, "limit", 1, 1000) == 1000
    assert request_values.number({}, "limit", 1, 1000) is None


def test_flag_accepts_only_true_false_or_an_empty_value() -> None:
    assert request_values.flag({"x": b""}, "x")
    assert request_values.flag({"x": b"true"}, "x")
    assert not request_values.flag({"x": b"false"}, "x")
    assert not request_values.flag({}, "x")
    for value in (b"1", b"yes", b"True"):
        with pytest.raises(ApiError, match="true or false"):
            request_values.flag({"x": value}, "x")


def test_consistency_defaults_to_linearizable_and_rejects_unknown_values() -> None:
    assert not request_values.freshness_of({}).stale
    assert not request_values.freshness_of({"consistency": b"linearizable"}).stale
    assert request_values.freshness_of({"consistency": b"stale"}).stale
    for value in (b"", b"serializable", b"Stale", b"lease"):
        with pytest.raises(ApiError, match="linearizable"):
            request_values.freshness_of({"consistency": value})


@given(st.binary(min_size=1, max_size=200))
def test_any_key_round_trips_through_percent_encoding_and_base64(key: bytes) -> None:
    escaped = b"/v1/kv/" + b"".join(b"%%%02x" % byte for byte in key)
    assert request_values.key_of(escaped, b"/v1/kv", {}, LIMITS) == key
    for encoded in (base64.b64encode(key), base64.urlsafe_b64encode(key), base64.b64encode(key).rstrip(b"=")):
        assert request_values.key_of(b"/v1/kv", b"/v1/kv", {"key_b64": encoded}, LIMITS) == key


@pytest.mark.parametrize(
    ("path", "parameters", "status", "sentence"),
    [
        (b"/v1/kv/", {}, 400, "the key is empty"),
        (b"/v1/kv", {}, 400, "the key is empty"),
        (b"/v1/kv", {"key_b64": b""}, 400, "the key is empty"),
        (b"/v1/kv", {"key_b64": b"!!!"}, 400, "not valid base64"),
        (b"/v1/kv", {"key_b64": b"A"}, 400, "not valid base64"),
        (b"/v1/kv/a", {"key_b64": b"YQ"}, 400, "given twice"),
        (b"/v1/kv/%", {}, 400, "two hex digits"),
        (b"/v1/kv/%4", {}, 400, "two hex digits"),
        (b"/v1/kv/" + b"k" * 1537, {}, 413, "at most 1536"),
        (b"/v1/kv", {"key_b64": base64.b64encode(b"k" * 1537)}, 413, "at most 1536"),
    ],
)
def test_invalid_key_is_rejected(path: bytes, parameters: dict[str, bytes], status: int, sentence: str) -> None:
    with pytest.raises(ApiError) as refused:
        request_values.key_of(path, b"/v1/kv", parameters, LIMITS)
    assert refused.value.status == status
    assert sentence in refused.value.detail


def test_etag_is_parsed_with_and_without_quotes() -> None:
    assert request_values.parse_etag(b'"42"', "If-Match") == 42
    assert request_values.parse_etag(b" 42 ", "If-Match") == 42


@pytest.mark.parametrize(
    "value", [b"*", b'W/"42"', b'"42", "43"', b'"0"', b'"-1"', b"abc", b"", b'"42', b'"99999999999999999999"']
)
def test_etag_that_is_not_a_single_revision_is_rejected(value: bytes) -> None:
    with pytest.raises(ApiError, match="has an invalid ETag"):
        request_values.parse_etag(value, "If-Match")


@pytest.mark.parametrize(
    "value", [b"", b"a b", b'"', b'""', b"\x7f", b"k" * 256, b'"' + b"k" * 256 + b'"', b'a"b', b"\xff"]
)
def test_invalid_idempotency_key_is_rejected(value: bytes) -> None:
    with pytest.raises(ApiError, match="1 to 255 visible"):
        request_values.idempotency_key(value)


def test_idempotency_key_may_be_quoted() -> None:
    """The header is a structured string in its draft, and bare in most clients: both name the same key."""
    assert request_values.idempotency_key(b'"k-1"') == request_values.idempotency_key(b"k-1") == "k-1"
    assert len(request_values.idempotency_key(b"k" * 255)) == 255
