"""Defines state machines whose timers or periodic runs fail until `repair` is called. Release 0.3.0 can load them."""

from pydantic import SecretStr

import oarlock
from oarlock import Machine, NotYet, Rejected, Table, Value, command, query


class Billing(Machine):
    paid: Table[str, list[float]]
    is_repaired: Value[bool] = Value(False)

    @command
    def schedule(self, invoices: list[str], seconds: float = 0, attempts: int = 0) -> None:
        options = {"retry": oarlock.Retry(attempts, delay=2, max_delay=5)} if attempts else {}
        for invoice in invoices:
            self.context.after(seconds, Billing.pay, invoice, SecretStr("hunter2"), key=invoice, **options)

    @command
    def pay(self, invoice: str, password: SecretStr) -> None:
        assert password.get_secret_value() == "hunter2"
        self.paid[invoice] = [*self.paid.get(invoice, []), self.context.time]
        if invoice == "void":
            raise Rejected("the invoice is void")
        if not self.is_repaired.get():
            raise NotYet if invoice == "early" else ValueError(f"cannot pay {invoice}")

    @command
    def cancel(self, invoice: str) -> bool:
        return self.context.cancel(invoice)

    @command
    def repair(self) -> None:
        self.is_repaired.set(True)

    @command
    def throttle(self, seconds: float) -> None:
        raise NotYet(retry_after=seconds)

    @query
    def payments(self) -> dict[str, list[float]]:
        return dict(self.paid.items())


class Audit(Machine):
    is_repaired: Value[bool] = Value(False)

    @command(every=1)
    def audit(self) -> None:
        if not self.is_repaired.get():
            raise ValueError("the books do not balance")

    @command
    def repair(self) -> None:
        self.is_repaired.set(True)
