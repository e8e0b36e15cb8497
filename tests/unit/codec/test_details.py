"""Tests the time zones that travel beside JSON, the placeholders in responses, and NaN in arguments."""

import base64
import copy
import json
import pickle
import random
import zlib
from datetime import datetime, timedelta
from decimal import Decimal
from importlib import resources
from typing import Annotated
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, PlainSerializer, SecretBytes, SecretStr, field_serializer

from oarlock import Removed
from oarlock.codec import InvalidArguments, Signature, details

ZONES = [f"Europe/{city}" for city in ("Berlin", "Paris", "Rome", "Madrid", "Vienna", "Prague", "Warsaw", "Zurich")]
NOON = datetime(2026, 1, 1, 12, tzinfo=ZoneInfo(ZONES[0]))


def signature_for(declared):
    def echo(self, value: declared) -> declared: ...

    return Signature("echo", echo, {})


def response_for(declared, value):
    return json.loads(b'{"result":%s}' % signature_for(declared).value_response(value))


def received(declared, value):
    response = response_for(declared, value)
    return signature_for(declared).result_from_json(response["result"], response.get("details"))


def arguments_with(header):
    signature = signature_for(datetime)
    return signature.with_details(signature.from_json(signature.to_json({"value": NOON})), header)


def header_for(zone, count=1):
    return json.dumps({"zones": {"value": [[zone, count]]}}).encode()


def test_each_element_of_a_set_keeps_its_own_zone():
    times = {(NOON + timedelta(hours=n)).replace(tzinfo=ZoneInfo(ZONES[n % 8])) for n in range(100)}
    assert repr(sorted(received(set[datetime], times))) == repr(sorted(times))


def test_the_header_restores_a_zone_without_changing_the_fingerprint():
    zoned, plain = arguments_with(header_for(ZONES[0])), arguments_with(b"{}")
    assert zoned["value"].tzinfo is NOON.tzinfo
    assert signature_for(datetime).fingerprint(zoned) == signature_for(datetime).fingerprint(plain)


@pytest.mark.parametrize("header", [header_for(ZONES[0], 1 << 60), header_for("Asia/Tokyo")])
def test_details_that_do_not_fit_the_value_leave_it_unchanged(header):
    assert repr(arguments_with(header)) == repr(arguments_with(b"{}"))


def test_an_invalid_header_is_rejected():
    oversized = base64.b64encode(zlib.compress(b" " * details.MAX_JSON_BYTES + b"{}"))
    names = ["Europe", "../UTC", "", "leapseconds", "__init__/x", "UTC/x"]
    for header in [b"{", b"\xff", b"AAAA", oversized, header_for("UTC", -1), *map(header_for, names)]:
        with pytest.raises(InvalidArguments, match=r"malformed|does not know"):
            arguments_with(header)


def test_the_size_of_the_header_limits_only_the_changes_between_zones():
    times = random.Random(0).choices([NOON.replace(tzinfo=ZoneInfo(zone)) for zone in ZONES], k=12_000)
    for fitting in (times[:3000], sorted(times, key=lambda time: time.tzinfo.key)):
        found = details.collect({"value": fitting}, in_response=False)
        assert details.from_header(details.to_header(found).encode()) == found
    with pytest.raises(ValueError, match="split the call"):
        details.to_header(details.collect({"value": times}, in_response=False))


def test_an_unknown_zone_is_accepted_if_it_is_constant_or_an_alias():
    for name, is_sent in (("UTC", False), (ZONES[0], True)):
        with (resources.files("tzdata.zoneinfo") / name).open("rb") as file:
            time = NOON.replace(tzinfo=ZoneInfo.from_file(file, key="local"))
        assert (details.collect({"value": time}, in_response=False) is not None) == is_sent
    assert arguments_with(header_for(f"posix/{ZONES[0]}"))["value"].tzinfo.key.endswith(ZONES[0])


def test_an_excluded_field_that_is_removed_needs_no_value():
    class Former(BaseModel):
        note: Removed[str] = Field("", exclude=True)

    assert signature_for(Former).bind((received(Former, Former()),), {}) == {"value": Former()}


def test_a_response_does_not_reveal_the_zone_of_a_hidden_field():
    class Login(BaseModel):
        shown: datetime = NOON
        excluded: datetime = Field(NOON, exclude=True)
        annotated: Annotated[datetime, PlainSerializer(lambda _: "")] | None = NOON
        redacted: datetime = NOON

        @field_serializer("redacted")
        def redact(self, value):
            return ""

    assert response_for(Login, Login())["details"] == {"zones": {"result.shown": [[ZONES[0], 1]]}}


class Keys(BaseModel):
    keys: list[SecretBytes | None]


class Noted(BaseModel):
    note: str = Field("", exclude=True)


class Outer(BaseModel):
    inner: Noted = Noted()


class Serialized(BaseModel):
    secret: SecretStr
    count: Annotated[int, PlainSerializer(str)] = 1


@pytest.mark.parametrize(
    "value", [SecretStr("a"), Keys(keys=[b"a"]), Noted(note="a"), Outer(inner=Noted(note="a")), Serialized(secret="a")]
)
def test_a_placeholder_from_a_response_cannot_be_an_argument(value):
    result = received(type(value), value)
    for duplicate in (result, copy.copy(result), copy.deepcopy(result), pickle.loads(pickle.dumps(result))):  # noqa: S301
        with pytest.raises(TypeError, match="changes only the other fields"):
            signature_for(type(value)).bind((duplicate,), {})


def test_values_that_only_look_like_placeholders_are_accepted():
    class Derived(Noted):
        def model_post_init(self, context):
            self.note = "derived"

    assigned = received(Noted, Noted()).model_copy(update={"note": ""})
    for value in (SecretStr("*" * 10), Noted(), assigned, received(Derived, Derived())):
        assert signature_for(type(value)).bind((value,), {}) == {"value": value}


@pytest.mark.parametrize("text", ["NaN", "-nan", "sNaN", "NaN12", " N_a_N ", r"N\u0061N"])
def test_no_spelling_of_nan_is_accepted_for_a_decimal(text):
    with pytest.raises(InvalidArguments, match=r"cannot be NaN.*value\[0\]"):
        signature_for(list[Decimal | None]).from_json(b'{"value": ["%s"]}' % text.encode())


@pytest.mark.parametrize("declared", [Decimal, float])
def test_a_query_string_cannot_contain_nan(declared):
    with pytest.raises(InvalidArguments, match="cannot be NaN"):
        signature_for(declared).from_query({"value": "nan"})


def test_nan_is_allowed_in_a_result_and_in_a_model_that_asks_for_it():
    class Reading(BaseModel):
        number: Decimal = Field(allow_inf_nan=True)

    signature = signature_for(Reading)
    body = signature.to_json(signature.bind((Reading(number="NaN"),), {}))
    assert signature.from_json(body)["value"].number.is_nan()
    assert received(Decimal, Decimal("NaN")).is_nan()
