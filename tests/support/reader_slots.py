"""Occupies the reader slots of a real LMDB environment."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

import lmdb

from oarlock.machine import Environment


@contextmanager
def no_reader_slots(environment: Environment) -> Iterator[None]:
    transactions = []
    with suppress(lmdb.ReadersFullError):
        while True:
            transactions.append(environment._env.begin())
    try:
        yield
    finally:
        transactions.clear()
