"""A state machine with one command and one query for each of many values. Release 0.3.0 can run it too.

Run this module with a member's URL to print the results that the imported release's client receives.
"""

import decimal
import enum
import json
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
from pydantic import AfterValidator, AwareDatetime, BaseModel, Field, RootModel, SecretStr

import oarlock
from oarlock import Index, Machine, Table, command, query
from oarlock.client import Client

BERLIN = datetime(2026, 3, 28, 9, tzinfo=ZoneInfo("Europe/Berlin"))  # the day before summer time
LAGOS = BERLIN.replace(tzinfo=ZoneInfo("Africa/Lagos"))  # the same time and offset, but no summer time
FIXED = BERLIN.replace(tzinfo=timezone(timedelta(hours=1)))


class Color(enum.Enum):
    RED = "red"


@dataclass
class Debit:
    amount: int


@dataclass
class Credit:
    amount: int


@dataclass(frozen=True, slots=True)
class Shift:
    start: datetime


class Alarm(msgspec.Struct, frozen=True, rename="camel"):
    rings_at: datetime


@attrs.frozen
class Visit:
    start: datetime


class Span(NamedTuple):
    start: datetime
    end: datetime


class Flight(TypedDict):
    departure: datetime
    arrival: datetime


class Meeting(BaseModel, frozen=True):
    start: AwareDatetime = Field(alias="startsAt")
    notes: deque[str]


class Hook(BaseModel):
    secret: SecretStr
    note: str = Field("", exclude=True)


PLAIN = {
    "scalars": (tuple[None, bool, int, float, str, bytes], (None, True, 1 << 70, -0.0, "é\0", b"\xff")),
    "decimals": (list[Decimal], [Decimal("1.50"), Decimal("0." + "1" * 40), Decimal("Infinity")]),
    "times": (tuple[date, time, timedelta], (date(2026, 1, 2), time(3, 4), timedelta(microseconds=-1))),
    "offsets": (list[datetime], [FIXED, FIXED.astimezone(UTC), FIXED.replace(tzinfo=None)]),
    "identifiers": (tuple[UUID, IPv4Address], (UUID(int=1), IPv4Address("127.0.0.1"))),
    "constants": (tuple[Color, Literal["a", 1]], (Color.RED, 1)),
    "collections": (tuple[set[int], frozenset[int], deque[int]], ({1, 2}, frozenset({3}), deque([4]))),
    "dicts": (tuple[Counter[str], defaultdict[int, int]], (Counter("baa"), defaultdict(int, {2: 1}))),
    "tuple_keys": (dict[tuple[int, str], int], {(2, "b"): 1, (1, "a"): 2}),
    "abstract": (Sequence[int], [1, 2]),
    "union": (list[Debit | Credit | None], [Credit(1), Debit(1), None]),
    "untyped": (Any, {"b": [1, 2.5, None], "a": "NaN"}),
}
WITH_DETAILS = {
    "zone": (datetime, BERLIN),
    "mixed_zones": (list[datetime | None], [BERLIN, None, FIXED, LAGOS] * 30),
    "repeated_hour": (datetime, BERLIN.replace(month=10, day=25, hour=2, fold=1)),
    "skipped_hour": (datetime, BERLIN.replace(day=29, hour=2)),
    "offset_with_seconds": (datetime, BERLIN.replace(year=1880)),
    "zones_in_keys": (dict[datetime, frozenset[datetime]], {BERLIN: frozenset({LAGOS})}),
    "zones_in_records": (tuple[Shift, Alarm, Visit], (Shift(BERLIN), Alarm(LAGOS), Visit(BERLIN))),
    "zones_in_named_tuple": (Span, Span(BERLIN, LAGOS)),
    "zones_in_typed_dict": (Flight, {"departure": BERLIN, "arrival": LAGOS}),
    "zone_in_union": (str | Shift | Visit, Visit(BERLIN)),
    "model": (Meeting, Meeting(startsAt=BERLIN, notes=deque(["a"], 3))),
    "root_model": (RootModel[list[datetime]], RootModel[list[datetime]]([BERLIN])),
    "maxlen": (list[deque[datetime]], [deque([BERLIN], 2), deque(), deque(maxlen=0)]),
}
VALUES = PLAIN | WITH_DETAILS


def _echo(name, declared):
    def echo(self, value: declared) -> tuple[str, declared]:
        return repr(value), value

    echo.__name__ = name
    return echo


Echoes = type(
    "Echoes",
    (Machine,),
    {
        f"{verb}_{name}": decorator(_echo(f"{verb}_{name}", declared))
        for verb, decorator in (("do", command), ("query", query))
        for name, (declared, _) in VALUES.items()
    },
)


def to_cents(amount: Decimal) -> Decimal:
    return amount.quantize(Decimal("0.01"))


with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):

    class Parity(Echoes):
        hooks: Table[int, Hook]
        shifts: Table[int, Shift]
        by_start = Index("shifts", lambda shift: shift.start)

        @query
        def quote(self, amount: Decimal) -> Decimal:
            return to_cents(amount)

        @command
        def charge(self, amount: Decimal, fee: Annotated[Decimal, AfterValidator(to_cents)]) -> Decimal:
            return to_cents(amount) + fee

        @command
        def next_day(self, start: datetime) -> str:
            return (start + timedelta(days=1)).isoformat()

        @command
        def save(self, hook: Hook) -> None:
            self.hooks[1] = hook

        @query
        def hook(self) -> Hook:
            return self.hooks[1]

        @query
        def revealed(self) -> tuple[str, str]:
            return self.hooks[1].secret.get_secret_value(), self.hooks[1].note

        @command
        def plan(self, shifts: dict[int, Shift]) -> None:
            self.shifts.update(shifts)

        @query
        def first_start(self) -> datetime:
            return BERLIN

        if hasattr(oarlock, "Page"):

            @query
            def planned(self, after: str | None = None) -> oarlock.Page[int, Shift]:
                return self.by_start.page(limit=2, after=after)


def all_results(url: str) -> dict[str, str]:
    with Client(url, timeout=60) as client:
        results = {
            f"{verb}_{name}": repr(getattr(client, verb)(getattr(Parity, f"{verb}_{name}"), value))
            for verb in ("do", "query")
            for name, (_, value) in VALUES.items()
        }
        return results | {"first_start": client.query(Parity.first_start).isoformat()}


if __name__ == "__main__":
    json.dump(all_results(sys.argv[1]), sys.stdout)
