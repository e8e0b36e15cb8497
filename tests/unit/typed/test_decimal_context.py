"""The code of a class uses the decimal context in which the class was defined, whichever thread runs it."""

import decimal
from decimal import Decimal

from oarlock import Index, Machine, Table, command, query
from oarlock.testing import LocalMember


def rounded(amount: Decimal = Decimal("0.125")) -> Decimal:
    return amount.quantize(Decimal("0.01"))


with decimal.localcontext() as context:

    class Prices(Machine):
        prices: Table[str, Decimal]

        @command
        def store(self, key: str) -> None:
            self.prices[key] = rounded()
            decimal.getcontext().rounding = decimal.ROUND_DOWN

        @command
        def start(self) -> None:
            self.prices["exact"] = Decimal("0.125")
            for key in ("first timer", "second timer"):
                self.context.after(1, Prices.store, key)

        @query
        def quote(self) -> Decimal:
            return rounded()

    class NextPrices(Prices):
        version = 2
        by_price = Index("prices", rounded)

        def migrate(self, from_version: int) -> None:
            self.prices["migration"] = rounded()

    NextPrices.__name__ = "Prices"
    context.rounding = decimal.ROUND_HALF_UP


def test_each_call_gets_its_own_copy_of_the_context_of_the_class():
    with LocalMember(Prices) as member:
        member.do(Prices.store, "command")
        member.do(Prices.start)
        member.advance(1)
        assert member.query(Prices.quote) == Decimal("0.13")
        member.upgrade(NextPrices)
        with member.read() as state:
            keys = [key for key, _ in state.by_price.matching(Decimal("0.13"))]
    assert keys == ["command", "exact", "first timer", "migration", "second timer"]
    assert decimal.getcontext().rounding == decimal.ROUND_HALF_EVEN
