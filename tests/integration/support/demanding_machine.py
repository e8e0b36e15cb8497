"""Defines a state machine with slow, hanging and large commands, and with timers."""

import pathlib
import re
import time

from oarlock import Machine, Table, Value, command, query

ROW_BYTES = 64 << 10


def define(number: int, *, migration_fails: bool = False) -> type[Machine]:
    class Demanding(Machine):
        version = number
        total: Value[int] = Value(0)
        blobs: Table[int, str]
        firings: Table[str, list[float]]  # how late each execution of a timer was, in seconds

        def migrate(self, old: int) -> None:
            if migration_fails:
                raise ValueError("secret row content")
            for key in list(self.blobs):
                self.blobs[key] = "m" + self.blobs[key][1:]

        @command
        def add(self) -> int:
            self.total.set(self.total.get() + 1)
            return self.total.get()

        @command
        def stall(self, how: str, seconds: float = 1e6, marker: str = "") -> int:
            """Creates the file `marker` when it starts, and does not stall if that file already exists."""
            self.total.set(self.total.get() + 1000)
            end = time.monotonic() + seconds
            if marker:
                if pathlib.Path(marker).exists():
                    return self.total.get()
                pathlib.Path(marker).touch()
            if how == "sleep":
                time.sleep(seconds)
            elif how == "regex":
                re.match(r"(a+)+$", "a" * 64 + "b")
            elif how == "c_call":
                started_at = time.thread_time()
                sum(range(1_000_000))
                sum(range(int(1_000_000 * seconds / (time.thread_time() - started_at))))  # This call holds the GIL.
            while how == "compute" and time.monotonic() < end:
                pass
            return self.total.get()

        @command
        def fill(self, letter: str, rows: int) -> None:
            for key in range(rows):
                self.blobs[key] = letter * ROW_BYTES

        @command
        def echo(self, size: int) -> str:
            self.total.set(self.total.get() + 1)
            return "x" * size

        @command
        def remind(self, names: list[str], seconds: float) -> None:
            for name in names:
                self.context.after(seconds, Demanding.ring, name, self.context.time + seconds)

        @command
        def ring(self, name: str, due: float) -> None:
            if name.startswith("after add") and not self.total.get():
                self.remind([name], 0)  # The timer stays pending until the first call of `add`.
                return
            self.firings[name] = [*self.firings.get(name, []), self.context.time - due]
            if name == "fails":
                raise ValueError("this timer fails")
            while name == "hangs":
                pass

        @query
        def current(self) -> int:
            return self.total.get()

        @query
        def letters(self) -> dict[str, int]:
            first = [blob[0] for blob in self.blobs.values()]
            return {letter: first.count(letter) for letter in set(first)}

        @query
        def fired(self) -> dict[str, list[float]]:
            return dict(self.firings.items())

        @query
        def fired_count(self) -> int:
            return len(self.firings)

        @query
        def now(self) -> float:
            return self.context.time

    return Demanding


V1, V2, BROKEN_V2 = define(1), define(2), define(2, migration_fails=True)
