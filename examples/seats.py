"""Seat reservations. A customer holds a seat for five minutes, and loses it unless they buy it in that time.

`client.waiting(60).do(Seats.hold, "a1", "bob")` waits for a seat that another customer holds, and
`client.watch_query(Seats.available)` keeps a seating chart up to date.

$ oarlock dev --machine examples/seats.py:Seats
$ curl localhost:2379/v1/commands/add -d '{"seats": ["a1", "a2"]}'
{"result":null,"revision":1}
$ curl localhost:2379/v1/commands/hold -d '{"seat": "a1", "who": "ann"}'
{"result":null,"revision":2}
$ curl localhost:2389/v1/commands/hold -d '{"seat": "a1", "who": "bob"}'
{...,"status":409,...,"code":"not_yet",...}
$ curl localhost:2379/v1/commands/buy -d '{"seat": "a1", "who": "ann"}'
{"result":"...","revision":3}
$ curl localhost:2399/v1/queries/available
{"result":["a2"],"revision":3}
"""

from dataclasses import dataclass
from uuid import UUID, uuid4

from oarlock import Index, Machine, NotYet, Rejected, Table, command, query

HOLD_SECONDS = 300
SEATS_PER_CUSTOMER = 4


@dataclass
class Seat:
    holder: str | None = None
    ticket: UUID | None = None  # A seat with a ticket is sold.


class Seats(Machine):
    """The seats of one event. No seat is sold twice."""

    seats: Table[str, Seat]
    by_holder: Index[str, Seat] = Index("seats", lambda seat: seat.holder)

    @command
    def add(self, seats: list[str]) -> None:
        """Puts seats on sale. Existing seats are not changed."""
        for seat in seats:
            self.seats.setdefault(seat, Seat())

    @command
    def hold(self, seat: str, who: str) -> None:
        """Reserves a seat. Repeating the call does not extend the reservation."""
        record = self._seat(seat)
        if record.holder == who:
            return
        if record.ticket is not None:
            raise Rejected(f"seat {seat} is sold", code="seat_sold")
        if len(self.seats_of(who)) >= SEATS_PER_CUSTOMER:
            raise Rejected(f"a customer can have at most {SEATS_PER_CUSTOMER} seats", code="too_many_seats")
        if record.holder is not None:
            raise NotYet(f"another customer holds seat {seat}")
        record.holder = who
        self.context.after(HOLD_SECONDS, Seats.release, seat, who, key=f"hold/{seat}")

    @command
    def buy(self, seat: str, who: str) -> UUID:
        """Sells a seat to its holder, and returns the ticket. Repeating the call returns the same ticket."""
        record = self._seat(seat)
        if record.holder != who:
            raise Rejected(f"{who} does not hold seat {seat}; the reservation may have expired", code="not_held")
        record.ticket = record.ticket or uuid4()
        self.context.cancel(f"hold/{seat}")
        return record.ticket

    @command
    def release(self, seat: str, who: str) -> None:
        """Ends this customer's reservation, if there is one. A sold seat stays sold."""
        record = self._seat(seat)
        if record.holder == who and record.ticket is None:
            record.holder = None
            self.context.cancel(f"hold/{seat}")

    @query
    def holder(self, seat: str) -> str | None:
        """Returns the customer who holds or has bought the seat."""
        return self._seat(seat).holder

    @query
    def seats_of(self, who: str) -> list[str]:
        """Returns the seats that the customer holds or has bought."""
        return [seat for seat, _ in self.by_holder.matching(who)]

    @query
    def available(self, row: str = "") -> list[str]:
        """Returns the free seats whose names start with `row`."""
        return [seat for seat, record in self.seats.items(prefix=row) if record.holder is None]

    def _seat(self, seat: str) -> Seat:
        if seat not in self.seats:
            raise Rejected(f"there is no seat {seat}", code="no_such_seat")
        return self.seats[seat]
