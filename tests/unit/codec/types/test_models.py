"""pydantic models as values, arguments and results."""

import datetime as dt
import json
import re
import threading
from dataclasses import dataclass
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr

from oarlock.codec import Codec, InvalidArguments, Signature, documented_schemas
from oarlock.codec.legacy.encoding import pack


def echo(declared: Any) -> Signature:
    def function(self: Any, value: declared) -> declared:
        return value

    return Signature("echo", function, {})


def read_back(declared: Any, value: Any) -> Any:
    codec = Codec(declared, "rows")
    data = codec.encode(value)
    assert codec.encode(codec.decode(data)) == data
    return codec.decode(data)


def response(declared: Any, value: Any) -> Any:
    signature = echo(declared)
    text = signature.result_response(signature.encode_result(value))
    assert text == signature.value_json(value)
    return json.loads(text)


@dataclass
class Position:
    row: Annotated[int, Field(gt=0)]


class Seat(BaseModel):
    """A seat in the hall."""

    model_config = ConfigDict(extra="allow")
    holder_name: str = Field(alias="holderName", max_length=5)
    position: Position
    photo: bytes = b""
    tags: list[str] = []
    _visits: int = PrivateAttr(default=0)

    @pydantic.computed_field
    def initial(self) -> str:
        return self.holder_name[0]


@dataclass
class Booking:
    seat: Seat


def test_model_keeps_extra_private_and_unset_state() -> None:
    seat = Seat(holderName="ann", position=Position(1), note=(1, 2))
    seat._visits = 3
    found = read_back(Booking, Booking(seat)).seat
    assert found == seat
    assert (found._visits, found.note, found.model_fields_set) == (3, (1, 2), seat.model_fields_set)


def test_json_uses_aliases_and_responses_hold_every_field() -> None:
    seat, signature = Seat(holderName="ann", position=Position(1), photo=b"\xff", note=1), echo(Seat)
    expected = {"holderName": "ann", "position": {"row": 1}, "photo": "/w==", "tags": [], "initial": "a", "note": 1}
    assert response(Seat, seat) == expected
    assert signature.result_from_json(expected) == seat
    received = signature.decode(signature.encode(signature.from_json(signature.to_json({"value": seat}))))["value"]
    assert (received, received.model_fields_set) == (seat, seat.model_fields_set)


def test_constraints_apply_to_arguments_but_not_to_rows_or_results() -> None:
    invalid = Seat.model_construct(holderName="too long", position=Position(0))
    assert read_back(Seat, invalid) == invalid
    assert echo(Seat).result_from_json(response(Seat, invalid)) == invalid
    with pytest.raises(InvalidArguments, match=r"greater than 0 - at `value.seat.position.row`"):
        echo(Booking).from_json(b'{"value": {"seat": {"holderName": "a", "position": {"row": 0}}}}')
    for given in (invalid, {"holderName": "too long", "position": {"row": 1}}):
        with pytest.raises(TypeError, match=r"at most 5.* - at `value.holder"):
            echo(Seat).bind((given,), {})


class Doubled(BaseModel):
    number: int

    @pydantic.field_validator("number")
    @classmethod
    def double(cls, number: int) -> int:
        return number * 2


def test_validator_runs_exactly_once() -> None:
    signature = echo(Doubled)
    assert read_back(Doubled, Doubled(number=1)).number == 2
    for arguments in (signature.from_json(b'{"value": {"number": 1}}'), signature.bind((Doubled(number=1),), {})):
        assert signature.decode(signature.encode(arguments))["value"].number == 2
        with pytest.raises(InvalidArguments, match=r"change the value again.*`value`"):
            signature.to_json(arguments)


def test_private_attribute_that_would_be_lost_is_rejected() -> None:
    class Rule(BaseModel):
        text: str
        _compiled: Any = None

        def model_post_init(self, context: Any) -> None:
            self._compiled = re.compile(self.text)

    rule = Rule(text="a+")
    assert read_back(Rule, rule) == rule
    rule._compiled = threading.Lock()
    with pytest.raises(ValueError, match=r"`rows._compiled`"):
        read_back(Rule, rule)


class Account(BaseModel):
    password: SecretStr
    digest: str = Field(default="", exclude=True)


def test_secrets_are_stored_and_sent_but_not_returned() -> None:
    account, signature = Account(password="hunter2", digest="abc"), echo(Account)
    assert read_back(Account, account) == account
    assert signature.from_json(signature.to_json({"value": account})) == {"value": account}
    assert response(Account, account) == response(Any, account) == {"password": "**********"}
    assert echo(int).result_response(signature.encode_result(account)) == b'{"password":"**********"}'
    assert echo(int).result_response(echo(SecretStr).encode_result(account.password)) == b'"**********"'


def test_serializers_shape_responses_and_their_failure_fails_the_result() -> None:
    class Card(BaseModel):
        number: str

        @pydantic.field_serializer("number")
        def redact(self, number: str) -> str:
            return f"...{number[3]}"

    assert response(Card, Card(number="1234")) == {"number": "...4"}
    assert read_back(Card, Card(number="1234")).number == "1234"
    with pytest.raises(ValueError, match="out of range"):
        echo(Card).encode_result(Card(number=""))


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Page[T](BaseModel):
    items: list[T]
    next: Page[T] | None = None


class Home(BaseModel):
    pet: Annotated[Cat | Dog, Field(discriminator="kind")]
    either: UUID | str = ""


@pydantic.dataclasses.dataclass
class Sized:
    size: int = Field(default=1, gt=0)


Numbers, Pet = pydantic.RootModel[list[int]], pydantic.RootModel[Cat | Dog]


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (Home, Home(pet=Dog(), either=UUID(int=1))),
        (Annotated[Cat | Dog, Field(discriminator="kind")] | None, Dog()),
        (Page[int], Page[int](items=[1], next=Page[int](items=[]))),
        (Page[int], Page(items=[1])),
        (Numbers, Numbers([1])),
        (Pet | Position, Pet(Dog())),
        (Sized, Sized(2)),
        (pydantic.HttpUrl, pydantic.HttpUrl("https://example.org/a")),
        (pydantic.AwareDatetime, dt.datetime(2024, 1, 1, tzinfo=dt.UTC)),
        (pydantic.JsonValue, {"a": [1.5]}),
        (pydantic.UUID4, UUID("e3c7d6d9-45bd-4184-a2ee-e07abc2c7746")),
    ],
)
def test_pydantic_types_round_trip(declared: Any, value: Any) -> None:
    signature = echo(declared)
    assert read_back(declared, value) == value
    assert signature.from_json(signature.to_json(signature.bind((value,), {}))) == {"value": value}
    assert signature.result_from_json(response(declared, value)) == value


class Order(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    count: int = 1


def test_generated_defaults_affect_neither_the_schema_nor_the_fingerprint() -> None:
    assert Codec(Order, "rows").schema == Codec(Order, "rows").schema
    signature = echo(Order)
    one, retry, other = (signature.from_json(b'{"value": {"count": %d}}' % count) for count in (2, 2, 3))
    assert one != retry
    assert signature.canonical(one) == signature.canonical(retry) != signature.canonical(other)


def test_model_reads_the_rows_of_a_dataclass() -> None:
    order = Codec(Order, "rows").decode(pack({"id": UUID(int=1)}))
    assert (order, order.model_fields_set) == (Order(id=UUID(int=1)), {"id"})


def test_documented_schemas_have_aliases_constraints_and_descriptions() -> None:
    _, definitions = documented_schemas([echo(Seat), echo(Booking)], "#/{name}")
    assert definitions["Seat"]["description"] == "A seat in the hall."
    assert definitions["Seat"]["properties"]["holderName"] == {"type": "string", "maxLength": 5}
    assert definitions["Position"]["properties"]["row"]["exclusiveMinimum"] == 0
    assert definitions["SeatResult"]["properties"].keys() - definitions["Seat"]["properties"].keys() == {"initial"}
