"""Applies a log to a new key-value store, and reports the outcome of each entry.

As a program, it reads a list of logs from stdin and writes their outcomes to stdout, both in MessagePack. It runs with
the sources of every release, so it may use only names that all releases have.
"""

import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import msgspec

from oarlock.kv import KvMachine
from oarlock.machine import Environment, Result
from oarlock.raft.types import Entry


class Outcome(NamedTuple):
    results: list[Result]
    state_hash: str


@contextmanager
def new_store() -> Iterator[Environment]:
    with tempfile.TemporaryDirectory() as home, closing(Environment.open(Path(home, "state"), KvMachine())) as store:
        yield store


def apply_entry(store: Environment, entry: Entry) -> Outcome:
    job = store.begin([entry])
    assert job.run(1.0, lambda: 0.0)
    return Outcome(job.commit()[0], store.state_hash)


def digest_of(value: object) -> str:
    return sha256(msgspec.msgpack.encode(value)).hexdigest()[:16]


def digest_of_trees(store: Environment) -> str:
    """Covers the data that the state hash omits, such as old versions and lock queues."""
    with store.reader() as (txn, trees):
        return digest_of([(name, *record) for name in sorted(trees) for record in txn.cursor(trees[name])])


def replay(log: list[Entry]) -> list[Outcome]:
    with new_store() as store:
        return [apply_entry(store, entry) for entry in log]


if __name__ == "__main__":
    logs = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=list[list[Entry]])
    sys.stdout.buffer.write(msgspec.msgpack.encode([replay(log) for log in logs]))
