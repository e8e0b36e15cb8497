"""The validation and encoding of arguments and results."""

import datetime as dt
import enum
import json
import math
import re
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID, uuid4

import annotated_types
import msgspec
import pydantic
import pytest

from oarlock.codec import InvalidArguments, Signature
from oarlock.codec.legacy.encoding import pack


def echo(declared: Any) -> Signature:
    def function(self: Any, value: declared) -> declared:
        return value

    return Signature("echo", function, {})


class Flag(msgspec.Struct, omit_defaults=True):
    name: str
    enabled: bool = False


class Level(enum.IntEnum):
    LOW = 1


@dataclass
class Deposit:
    amount: int


@dataclass
class Withdrawal:
    amount: int


@dataclass
class Transfer:
    amount: int
    to: str


def mixed(self, a: int, /, b: list[int] = [], *, c: int = pydantic.Field(3, gt=0), d: str = pydantic.Field()):  # noqa: B006
    b.append(a)
    return b, c, d


def test_parameter_kinds_and_defaults() -> None:
    signature = Signature("mixed", mixed, {})
    arguments = signature.bind((1,), {"d": "x"})
    assert (arguments, signature.required) == ({"a": 1, "d": "x"}, {"a", "d"})
    assert [signature.run(None, arguments) for _ in range(2)] == [([1], 3, "x")] * 2
    assert signature.canonical(arguments) == signature.canonical(arguments | {"c": 3}) == pack(arguments)


@pytest.mark.parametrize(
    ("positional", "named", "message"),
    [
        ((1,), {}, "`d`"),
        ((), {"a": 1, "d": ""}, "'a'"),
        ((1, []), {"b": [], "d": ""}, "multiple values for argument 'b'"),
        ((1, [], 3), {"d": ""}, "too many"),
        ((1,), {"d": "", "e": 1}, "'e'"),
        ((1,), {"d": "", "c": 0}, "greater than 0 - at `c`"),
        ((1, ["x"]), {"d": ""}, "`b[0]`"),
    ],
)
def test_bind_names_the_parameter(positional: tuple[Any, ...], named: dict[str, Any], message: str) -> None:
    with pytest.raises(TypeError, match=re.escape(message)):
        Signature("mixed", mixed, {}).bind(positional, named)


def test_unsupported_functions_are_rejected() -> None:
    async def coroutine(self): ...
    def variadic(self, *values): ...
    async def generator(self):
        yield

    for function in (coroutine, variadic, generator):
        with pytest.raises(TypeError, match=r"regular function|variadic"):
            Signature("f", function, {})


def test_client_tolerates_annotations_that_it_cannot_resolve() -> None:
    def function(self, value: Local, day: dt.date) -> Local: ...  # noqa: F821

    signature = Signature("f", function, {})
    body = signature.to_json(signature.bind((Deposit(1), dt.date.min), {}))
    assert json.loads(body) == {"value": {"amount": 1}, "day": "0001-01-01"}
    with pytest.raises(NameError):
        Signature("f", function, {"Other": int})


@pytest.mark.parametrize(
    ("declared", "valid", "invalid"),
    [
        (pydantic.PositiveInt, 1, -5),
        (pydantic.PositiveInt | None, None, 0),
        (Annotated[int | None, pydantic.Field(gt=0)], None, 0),
        (Annotated[int, msgspec.Meta(multiple_of=2)], 2, 1),
        (Annotated[float, annotated_types.Interval(ge=0, lt=1)], 0.5, 1.0),
        (Annotated[str, annotated_types.Predicate(str.islower)], "a", "A"),
        (Annotated[str, pydantic.Field(pattern="^(?!x)")], "a", "x"),
        (Annotated[list[Flag], annotated_types.MinLen(1)], [Flag("a")], []),
        (dict[str, pydantic.NonNegativeInt], {"a": 0}, {"a": -1}),
        (Annotated[Decimal, pydantic.Field(decimal_places=1)], Decimal("0.1"), Decimal("0.01")),
        (Annotated[dt.time, annotated_types.Timezone(...)], dt.time(tzinfo=dt.UTC), dt.time()),
    ],
)
def test_constraints_are_checked_on_arrival_only(declared: Any, valid: Any, invalid: Any) -> None:
    signature = echo(declared)
    assert signature.bind((valid,), {}) == signature.from_json(msgspec.json.encode({"value": valid}))
    with pytest.raises(TypeError, match="`value"):
        signature.bind((invalid,), {})
    with pytest.raises(InvalidArguments, match="`value"):
        signature.from_json(msgspec.json.encode({"value": invalid}))
    assert signature.decode(pack({"value": invalid})) == {"value": invalid}


def test_validator_functions_transform_arguments() -> None:
    words = Annotated[list[str], pydantic.BeforeValidator(str.split), pydantic.AfterValidator(sorted)]
    assert echo(words).from_query({"value": "b a"}) == {"value": ["a", "b"]}
    assert echo(pydantic.constr(strip_whitespace=True)).bind((" a ",), {}) == {"value": "a"}


@pytest.mark.parametrize(
    ("declared", "body", "message"),
    [
        (int, b"", "missing required field `value`"),
        (int, b'{"value": 1, "other": 2}', "unknown field `other`"),
        (int, b'{"value": 1.0}', "Expected `int`, got `float` - at `value`"),
        (int, b'{"value": ', "truncated"),
        (int, b"[]", "JSON object"),
        (str, b'{"value": "\xff"}', "malformed|UTF-8"),  # The text depends on the version of msgspec.
        (float, b'{"value": "NaN"}', "got `str`"),
        (float, b'{"value": 1e999}', "out of range"),
        (Any, b'{"value": ' + b"[" * 100_000, "malformed"),
        (Deposit | Transfer, b'{"value": {"$type": "Loan"}}', "Deposit, Transfer"),
        (Deposit, b'{"value": {"$type": "Withdrawal", "amount": 1}}', "different type"),
    ],
    ids=range(11),
)
def test_invalid_json_is_rejected(declared: Any, body: bytes, message: str) -> None:
    with pytest.raises(InvalidArguments, match=message):
        echo(declared).from_json(body)


@pytest.mark.parametrize(
    ("declared", "text"),
    [
        *((int, "12"), (float, "1"), (bool, "true"), (bool, "0"), (int | None, "null"), (str | None, "null")),
        *((int | str, "1"), (int | float, "1"), (int | float, "1.5"), (Level, "1"), (bytes, "YQ=="), (Any, "1")),
        *((dt.datetime, "1"), (Decimal, "1.10"), (UUID, str(UUID(int=1))), (bool | int, "1"), (float | None, "inf")),
    ],
)
def test_query_parameters_are_converted_like_msgspec_does(declared: Any, text: str) -> None:
    expected = msgspec.convert(text, declared, strict=False)
    assert repr(echo(declared).from_query({"value": text})["value"]) == repr(expected)


def test_huge_integers_and_long_decimals_lose_no_digits() -> None:
    signature = echo(tuple[int, Decimal | bytes])
    arguments = signature.from_json(b'{"value": [%d, 0.10000000000000000001]}' % 10**20)
    assert signature.decode(signature.encode(arguments)) == {"value": (10**20, Decimal("0.10000000000000000001"))}


def test_canonical_bytes_that_the_old_release_lacks_are_not_misread_by_it() -> None:
    signature = echo(Any)
    with pytest.raises(msgspec.DecodeError):
        signature.legacy.decode(signature.canonical({"value": 10**20}))


def test_decode_never_drops_a_parameter() -> None:
    for given, message in (({"value": 1, "newer": 2}, "`newer`"), ({}, "`value`"), ({"value": "a"}, "`value`")):
        with pytest.raises(InvalidArguments, match=message):
            echo(int).decode(pack(given))


def test_arguments_and_results_are_converted_like_before() -> None:
    for declared, given, expected in (
        (list[int], (1,), [1]),
        (UUID, str(UUID(int=1)), UUID(int=1)),
        (Deposit | None, {"amount": 1}, Deposit(1)),
    ):
        signature = echo(declared)
        assert signature.bind((given,), {})["value"] == signature.decode_result(signature.encode_result(given))
        assert signature.bind((given,), {})["value"] == expected
    with pytest.raises(TypeError, match="got `Withdrawal`"):
        echo(Deposit).bind((Withdrawal(1),), {})


@pytest.mark.parametrize(("declared", "value"), [(float, math.nan), (Any, (1,)), (Any, {1: 2}), (Any, b"")])
def test_argument_that_json_would_change_is_not_sent(declared: Any, value: Any) -> None:
    with pytest.raises(InvalidArguments, match="`value`"):
        echo(declared).to_json({"value": value})


def test_json_names_an_alternative_only_if_its_fields_are_ambiguous() -> None:
    signature = echo(list[Deposit | Withdrawal | Transfer])
    values = [Deposit(1), Withdrawal(1), Transfer(1, "a")]
    expected = [{"amount": 1}, {"$type": "Withdrawal", "amount": 1}, {"amount": 1, "to": "a"}]
    assert json.loads(signature.value_json(values)) == expected
    assert signature.from_json(json.dumps({"value": expected}).encode()) == {"value": values}
    assert signature.fingerprint({"value": [Deposit(1)]}) != signature.fingerprint({"value": [Withdrawal(1)]})


@dataclass
class Left:
    next: Left | Right | None


@dataclass
class Right:
    next: Left | Right | None


def test_invalid_request_for_a_recursive_union_is_not_tried_in_every_combination() -> None:
    """Trying all 2**60 combinations would exceed the time limit of the test."""
    with pytest.raises(InvalidArguments, match="got `int`"):
        echo(Left).from_json(b'{"value":' + b'{"next":' * 60 + b"1" + b"}" * 61)


def test_fingerprint_of_a_retry_ignores_generated_defaults() -> None:
    @dataclass
    class Order:
        count: int
        id: UUID = field(default_factory=uuid4)

    signature = echo(Order)
    one, retry, other = (signature.from_json(b'{"value": {"count": %d}}' % count) for count in (2, 2, 3))
    assert signature.fingerprint(one) == signature.fingerprint(retry) != signature.fingerprint(other)
    assert signature.legacy.decode(signature.canonical(one)).value == one["value"], "all members need the same ID"


@pytest.mark.parametrize("declared", [list[Flag], list[Any], Any])
def test_responses_hold_every_field(declared: Any) -> None:
    signature, expected = echo(declared), b'[{"name":"a","enabled":false}]'
    assert signature.result_response(signature.encode_result([Flag("a")])) == expected
    assert signature.value_json([Flag("a")]) == expected


def test_untyped_result_is_reduced_to_lists_dicts_and_scalars() -> None:
    signature = echo(Any)
    body = signature.encode_result((Deposit(1), {2}, UUID(int=0), {(1, 2): Level.LOW}))
    assert signature.decode_result(body) == [{"amount": 1}, [2], str(UUID(int=0)), {(1, 2): 1}]
    assert json.loads(signature.result_response(body))[3] == [[[1, 2], 1]]
    with pytest.raises(ValueError, match=re.escape("`echo()[0]`")):
        signature.encode_result([object()])


def test_response_holds_floats_that_are_not_finite_as_strings() -> None:
    signature = echo(list[float | None])
    text = signature.result_response(signature.encode_result([math.inf, None, math.nan]))
    assert text == b'["Infinity",null,"NaN"]'
    assert repr(signature.result_from_json(json.loads(text))) == "[inf, None, nan]"


def test_keys_that_a_json_object_would_confuse_are_written_as_pairs() -> None:
    assert echo(dict[Level | Decimal, int]).value_json({Level.LOW: 2}) == b"[[1,2]]"
    assert echo(dict[int | str, int]).value_json({1: 2}) == b'{"1":2}'
    assert echo(dict[int | str, int]).to_json({"value": {1: 2}}) == b'{"value":[[1,2]]}'


def test_only_a_query_may_return_a_different_type() -> None:
    assert echo(Flag).value_json(Deposit(1)) == b'{"amount":1}'
    with pytest.raises(ValueError, match="Expected `Flag`"):
        echo(Flag).encode_result(Deposit(1))


def test_result_of_a_newer_class_is_returned_untyped() -> None:
    assert echo(Level).result_response(echo(int).encode_result(2)) == b"2"
    transfer = echo(Deposit | Transfer).encode_result(Transfer(1, "a"))
    assert echo(Deposit).result_response(transfer) == b'{"amount":1,"to":"a"}'
