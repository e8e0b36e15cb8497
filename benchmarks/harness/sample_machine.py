"""Defines a minimal custom state machine, which the benchmarks compare with the key-value store."""

from oarlock import Machine, Table, command


class Rows(Machine):
    rows: Table[str, str]

    @command
    def put(self, key: str, value: str) -> int:
        self.rows[key] = value
        return len(self.rows)

    @command
    def fill(self, start: int, count: int) -> int:
        for number in range(start, start + count):
            self.rows[f"row{number}"] = "x"
        return len(self.rows)
