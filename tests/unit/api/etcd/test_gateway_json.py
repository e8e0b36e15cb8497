"""Checks the gateway's JSON conversions against protobuf's own, with random messages of every type."""

import json
import random
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message

from oarlock.api.etcd.gateway.json_requests import DocumentSplitter, parse_request
from oarlock.api.etcd.gateway.json_responses import Transcoder, to_json
from oarlock.api.etcd.gateway.routes import ROUTES
from oarlock.api.http import json_body
from oarlock.api.rpc import Code, RpcError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import is_repeated

REQUESTS = list(dict.fromkeys(route.request_type for route in ROUTES.values()))
RESPONSES = list(dict.fromkeys(route.response_type for route in ROUTES.values()))


def scalar(field: Any, rng: random.Random) -> Any:
    if field.enum_type is not None:
        return rng.randrange(len(field.enum_type.values) + 1)
    choices = {
        field.TYPE_BOOL: [False, True],
        field.TYPE_BYTES: [b"", rng.randbytes(rng.randrange(200))],
        field.TYPE_STRING: ["", 'a"}\\', "\n\u00e9\U0001f6a3"],
        field.TYPE_INT64: [0, 1, -1, 2**63 - 1, -(2**63)],
        field.TYPE_UINT64: [0, 1, 2**64 - 1],
        field.TYPE_UINT32: [0, 2**32 - 1],
    }
    return rng.choice(choices[field.type])


def randomized(message: Any, rng: random.Random, depth: int = 0) -> Any:
    message.SetInParent()
    for field in message.DESCRIPTOR.fields:
        for _ in range(rng.randrange(4 if is_repeated(field) else 2) if depth < 6 else 0):
            value = getattr(message, field.name)
            if field.message_type is not None:
                randomized(value.add() if is_repeated(field) else value, rng, depth + 1)
            elif is_repeated(field):
                value.append(scalar(field, rng))
            else:
                setattr(message, field.name, scalar(field, rng))
    return message


def transcoded(kind: type[Message], data: bytes, step: int) -> Any:
    transcoder = Transcoder(kind, len(data))
    pieces = [transcoder.feed(data[start : start + step]) for start in range(0, len(data), step)]
    return json_body.loads(b"".join([*pieces, transcoder.close()]).decode())  # This rejects duplicate keys.


def test_requests_are_parsed_with_either_style_of_names_and_enums() -> None:
    rng = random.Random(1)
    for kind in [*REQUESTS, *[pb.TxnRequest] * 5] * 20:
        request, style = randomized(kind(), rng), rng.random() < 0.5
        text = json_format.MessageToJson(request, preserving_proto_field_name=style, use_integers_for_enums=style)
        assert kind.FromString(parse_request(text.encode(), kind)) == request


@pytest.mark.slow
def test_responses_are_converted_like_protobuf_does_however_they_are_split() -> None:
    rng = random.Random(2)
    for kind in [*RESPONSES, *[pb.TxnResponse] * 10] * 20:
        data = b"".join(randomized(kind(), rng).SerializeToString() for _ in range(rng.randint(1, 3)))
        merged = kind.FromString(data)
        expected = json_format.MessageToDict(merged, preserving_proto_field_name=True)
        assert json.loads(to_json(merged)) == expected
        assert transcoded(kind, data, rng.choice([1, 7, 100, 10_000])) == expected


def test_a_response_may_be_nested_more_deeply_than_protobuf_can_parse() -> None:
    outer = inner = pb.TxnResponse()
    for _ in range(50):
        inner = inner.responses.add().response_txn
    inner.responses.add().response_range.kvs.add(key=b"a")
    expected = json_format.MessageToDict(outer, preserving_proto_field_name=True)
    assert transcoded(pb.TxnResponse, outer.SerializeToString(), 50) == expected


def test_a_truncated_response_is_not_closed() -> None:
    data = pb.RangeResponse(kvs=[{"key": b"a"}], count=1).SerializeToString()
    for size in range(len(data)):
        transcoder = Transcoder(pb.RangeResponse, len(data))
        transcoder.feed(data[:size])
        with pytest.raises(ValueError, match="announced size"):
            transcoder.close()


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (b"{bad", "Expecting property name"),
        (b"{}{}", "Extra data"),
        (b"[]", "must be a JSON object"),
        (b"\xff", "utf-8"),
        (b'{"x":NaN}', "NaN"),
        (b'{"success":[],"success":[]}', "conflicts"),
        (b'{"compare":[{"range_end":"","rangeEnd":""}]}', "conflicts"),
        (b'{"success":[{"request_put":{},"request_range":{}}]}', "conflicts"),
        (b'{"success":{}}', "expected an array"),
        (b'{"success":[null]}', "expected an object"),
        (b'{"compare":[{"target":"mod"}]}', "expected one of VERSION"),
        (b'{"compare":[{"key":"a b"}]}', "base64"),
        (b'{"compare":[{"key":"YQ==YQ=="}]}', "base64"),
        (b'{"compare":[{"key":1234}]}', "base64"),
        (b'{"compare":[{"version":1.5}]}', "integer"),
        (b'{"compare":[{"version":true}]}', "integer"),
        (b'{"compare":[{"version":1e999999999}]}', "integer"),
        (b'{"compare":[{"version":"9223372036854775808"}]}', '"version" of Compare'),
        (b'{"success":[{"request_put":{"prev_kv":"true"}}]}', "true or false"),
        pytest.param(b'{"x":[' + b"0," * 9000 + b"0]}", "more than 8192 values", id="many values"),
        pytest.param(b'{"x":' + b"[" * 4000 + b"]" * 3999, "", id="deep arrays"),
        pytest.param(b'{"success":[{"request_txn":' * 52 + b"{}" + b"}]}" * 52, "levels", id="deep transactions"),
    ],
)
def test_an_invalid_request_gets_an_error_that_names_the_cause(body: bytes, cause: str) -> None:
    with pytest.raises(RpcError) as raised:
        parse_request(body, pb.TxnRequest)
    assert raised.value.code == Code.INVALID_ARGUMENT
    assert cause in raised.value.message


@pytest.mark.parametrize("step", [1, 2, 5, 1000])
def test_the_splitter_finds_documents_in_pieces_of_any_size(step: int) -> None:
    documents = [b"{}", rb'{"a":"}\"{\\","b":{"c":[{}]}}', b'{"ID":1}']
    body, splitter, found = b" " + documents[0] + documents[1] + b"\r\n" + documents[2] + b"\n", DocumentSplitter(), []
    for start in range(0, len(body), step):
        splitter.feed(body[start : start + step])
        found += iter(splitter.next_document, None)
    assert (found, splitter.buffered_bytes) == (documents, 0)


def test_the_splitter_limits_its_work_for_one_document() -> None:
    splitter = DocumentSplitter()
    splitter.feed(b"{" * 100_000)
    with pytest.raises(RpcError, match="more than 8192 values"):
        splitter.next_document()
