"""Log entries, sample states and file damage for the unit tests of the runtime."""

from pathlib import Path

import msgspec
from tests.support.counter_machine import CounterMachine
from tests.support.replica_cluster import ReplicaCluster

from oarlock import Machine, Value, command
from oarlock.machine.command import Batch, Command, encode_batch
from oarlock.machine.environment import Environment
from oarlock.raft.types import Configuration, Entry, EntryKind, Member
from oarlock.typed import TypedMachine

ME = Member("m-00000000000000aa", "http://m:2380", "http://m:2379")


def entry(index: int, term: int = 1) -> Entry:
    if index == 1:
        return Entry(1, 1, EntryKind.CONFIGURATION, 0, msgspec.msgpack.encode(Configuration((ME,))))
    return Entry(index, term, EntryKind.COMMANDS, index, encode_batch(Batch(0, (Command(b"c%d" % index),))))


def entries(low: int, high: int, term: int = 1) -> tuple[Entry, ...]:
    return tuple(entry(i, term) for i in range(low, high + 1))


def apply(path: Path, upto: tuple[Entry, ...]) -> None:
    environment = Environment.open(path, CounterMachine())
    job = environment.begin([e for e in upto if e.index > environment.applied.index])
    while not job.run(1.0, lambda: 0.0):
        pass
    job.commit()
    environment.close()


def at_rest() -> tuple[ReplicaCluster, str, list[str]]:
    cluster = ReplicaCluster("abc")
    for name in "abc":
        cluster[name].reports.states.note(0, "empty")
    leader = cluster.elect()
    cluster.submit(leader, b"one")
    cluster.settle()
    return cluster, leader, [n for n in "abc" if n != leader]


def bank(factor: int = 1, result: int = 0) -> TypedMachine:
    class Bank(Machine):
        balance: Value[int] = Value(0)

        @command
        def deposit(self, amount: int) -> int:
            self.balance.set(self.balance.get() + amount * factor)
            return result

    return TypedMachine(Bank)


def rot(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(9000)
        byte = file.read(1)[0]
        file.seek(9000)
        file.write(bytes([byte ^ 4]))
