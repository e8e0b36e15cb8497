"""Tests that the example requests of `oarlock dev` have valid arguments."""

import datetime
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import msgspec
import pytest
from msgspec import Meta

from oarlock import Machine, command
from oarlock.api.openapi.machine import add_machine_paths
from oarlock.cli.dev.hints import EXAMPLES_PER_KIND, Example, examples_of


class Link(msgspec.Struct):
    following: Link | None


class Cat(msgspec.Struct, tag=True):
    lives: int


class Dog(msgspec.Struct, tag=True):
    pass


class Point(NamedTuple):
    x: float
    y: float = 0.0


class Options(TypedDict):
    fast: bool


class Even(msgspec.Struct):
    number: int

    def __post_init__(self) -> None:
        if self.number % 2:
            raise ValueError("the number must be even")


def examples(*annotations: Any) -> list[Example]:
    """Returns the examples for a class that has a command with one parameter for each annotation."""
    methods = {}
    for number, annotation in enumerate(annotations):

        def method(self: Machine, value: Any) -> None: ...

        method.__name__, method.__annotations__ = f"c{number}", {"value": annotation}
        methods[method.__name__] = command(method)
    machine = type("Sample", (Machine,), methods)
    return examples_of(machine, add_machine_paths({"paths": {}}, machine))


@pytest.mark.parametrize(
    "annotation",
    [
        Any,
        None,
        bytes,
        Link,
        Cat | Dog,
        Point,
        Options,
        dict[str, int],
        Literal["a", "b"],
        datetime.time,
        datetime.timedelta,
        Annotated[datetime.datetime, Meta(tz=True)],
        Annotated[datetime.datetime, Meta(tz=False)],
        Annotated[int, Meta(gt=10, multiple_of=7)],
        Annotated[int, Meta(lt=0)],
        Annotated[float, Meta(gt=0, lt=1)],
        Annotated[str, Meta(min_length=8)],
        Annotated[str, Meta(max_length=2)],
        Annotated[str, Meta(pattern="^[0-9]+$", examples=["42"])],
        Annotated[list[int], Meta(min_length=2)],
    ],
    ids=str,
)
def test_an_example_satisfies_the_parameter_type(annotation: Any) -> None:
    (example,) = examples(annotation)
    msgspec.json.decode(example.body or "", type=dict[str, annotation])


def test_a_command_without_a_known_valid_argument_is_replaced_by_a_later_command() -> None:
    found = examples(Annotated[str, Meta(pattern="^[0-9]+$")], Even, *[Options] * (EXAMPLES_PER_KIND + 1))
    assert [example.target for example in found] == [f"/v1/commands/c{n + 2}" for n in range(EXAMPLES_PER_KIND)]
