"""Rule 55 (undo): compares Revert and the search for deleted keys with the model, whenever the sweep runs."""

import random
from contextlib import closing
from pathlib import Path

from tests.support.models.kv_model import Model
from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import REVERT_SINCE
from oarlock.kv import KvMachine
from oarlock.kv import commands as kv
from oarlock.kv.reads.history_search import list_deletions
from oarlock.kv.reads.query import list_page
from oarlock.machine import Status, Trees

KEYS = [b"a/1", b"a/2", b"a/\xff", b"b"]


def random_command(rng: random.Random, model: Model) -> kv.Operation:
    def change(key: bytes) -> kv.RevertKey:
        current = model.now[key].mod_revision if key in model.now else 0
        return kv.RevertKey(key, rng.choice([None, b"", b"old"]), rng.choice([current] * 6 + [0, model.revision]))

    key, recent = rng.choice(KEYS), max(0, model.revision - rng.randint(-1, 6))
    others = [
        kv.Put(key, b"v"),
        kv.Delete(key),
        kv.Txn((), (kv.DeleteKeys(b"a/", prefix=True),)),
        kv.Txn((), (kv.PutKey(key, b"v", model.revision + 1, 5000),)),
        kv.Compact(recent),
    ]
    return rng.choice([*others, *[kv.Revert(recent, tuple(map(change, rng.sample(KEYS, 2))))] * 3])


def deletions(trees: Trees, revision: int) -> list[tuple[int, bytes]]:
    found, start = [], (revision, 0)
    while start:
        entries, start, *_ = list_deletions(trees, b"a/", None, start, 1)
        found += [(entry.revision, entry.last.key) for entry in entries]
    return sorted(found)


def test_revert_and_the_deleted_keys_match_the_model(tmp_path: Path) -> None:
    rng, model, outcomes = random.Random(1), Model(), set()
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        for version, steps in ((REVERT_SINCE - 1, 50), (REVERT_SINCE, 1500)):
            driver.version(version)
            model.cluster_version = version
            for _ in range(steps):
                command = random_command(rng, model)
                result = driver.command(kv.encode(command))
                assert (result.status, result.revision, result.body) == model.apply(command), command
                if isinstance(command, kv.Revert):
                    outcomes.add(kv.numbers_of(result.body) if result.status == Status.OK else result.status)
                if rng.random() < 0.3:
                    driver.maintain()
                absent = [(model.deleted_at.get(key, 0), key) for key in KEYS[:3] if key not in model.now]
                with driver.environment.reader() as trees:
                    assert {item.key: item for item in list_page(trees).items} == model.now
                    assert deletions(trees, model.revision) == sorted(one for one in absent if one[0] > model.floor)
    assert outcomes == {(), (0,), (1,), (0, 1), Status.INVALID, Status.FUTURE, Status.COMPACTED}
