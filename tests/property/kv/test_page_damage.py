"""Rule 50 (record checks): a damaged page changes no result, or gives an error, or is found by the page check.

Once the damaged pages are fenced (rule 51, damage never spreads), only right results and errors remain.

Each trial runs in a forked process, because LMDB can crash on a damaged page.
"""

import faulthandler
import os
import random
import resource
import signal
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import product
from mmap import PAGESIZE
from pathlib import Path
from typing import NamedTuple

import lmdb
import pytest
from tests.property.kv.damaged_store import COMMANDS, READS, fill
from tests.support.disk.page_damage import Damage, damages_of, nodes_of, pages_of
from tests.support.record_damage import overwrite, raw_records, scrub
from tests.support.state_machine_driver import WALL_MS, Driver, apply, never

from oarlock import Machine, Table, command
from oarlock.base import system
from oarlock.kv import KvMachine, encode_compact, encode_put, get, list_page
from oarlock.kv.commands import Enter, GrantLease, encode
from oarlock.kv.reads import history
from oarlock.kv.reads.key_count import stored_key_count
from oarlock.kv.reads.query import Compacted
from oarlock.kv.versions import CHANGES
from oarlock.machine import (
    Batch,
    Command,
    Environment,
    RecordDamaged,
    StateMachine,
    Trees,
    encode_batch,
    idempotency,
    state_records,
)
from oarlock.machine.errors import DAMAGE_ERRORS, WrongState
from oarlock.machine.fence import NO_FENCE, TOTAL_FENCE, Fence
from oarlock.machine.file.meta_page import UnknownLayout
from oarlock.machine.integrity import damaged_ranges
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.machine.records import RecordTree
from oarlock.machine.state_records import FORMAT_KEY, MACHINE_KEY, STATE
from oarlock.machine.tree_handles import with_own_trees
from oarlock.raft.types import Entry, EntryKind
from oarlock.testing import LocalMember

ERROR = "a damage error"
HANG_CPU_SECONDS = 3
MAX_FILE_BYTES = 64 << 20


class Store(NamedTuple):
    machine: StateMachine
    state_hash: str
    versions: list[bytes]  # the content of the file after each of its last transactions
    reads: list[Callable[[Trees], object]]
    writes: list[Command]


def record_reads(environment: Environment) -> list[Callable[[Trees], object]]:
    """Returns a list and a lookup of all records for each tree."""

    def scan(tree: RecordTree, trees: Trees) -> object:
        return list(tree.scan(with_own_trees(trees)))

    def look_up(tree: RecordTree, keys: list[bytes], trees: Trees) -> object:
        return [tree.get(with_own_trees(trees), key) for key in keys]

    # The records `format` and `machine` have no checksums of their own. Only a start depends on them, and checks them.
    names = [key for key, _ in raw_records(environment, STATE) if key not in (FORMAT_KEY, MACHINE_KEY)]
    reads = [lambda trees: [state_records.read(trees.txn, with_own_trees(trees).named[STATE], key) for key in names]]
    for check in (*idempotency.CHECKS, *environment.machine.tree_checks):
        if check.records is CHANGES:  # Its callers check the records that look plain, so it is read as the history.
            reads.append(lambda trees: history.changes(trees, 30, 0, 999, 999))
            continue
        keys = [key for key, _ in raw_records(environment, check.records.name)]
        reads += [partial(scan, check.records), partial(look_up, check.records, keys)]
    return reads


def key_value_store(directory: Path) -> Store:
    with closing(Driver(directory / "source", KvMachine())) as driver:
        environment, versions = driver.environment, []
        fill(driver, random.Random(0))
        for lease in range(10, 130):
            if lease == 40:
                environment.pin()  # The free list then grows to several pages.
            driver.time_ms += 2000
            keyed = Command(encode_put(b"n/%03d" % (lease * 7 % 50), b"%d" % lease), f"request {lease}", bytes(16))
            driver.commands(encode(GrantLease(lease, 900_000)), encode(Enter(b"q", b"", lease, waits=True)), keyed)
            if lease == 125:
                for data in (bytes(270 * PAGESIZE), None):  # The list of these free pages needs an overflow page.
                    overwrite(environment, "keys", b"x", data)
            if lease in (38, 39, 128):
                versions.append(driver.path.read_bytes())
        reads = [*READS, stored_key_count, partial(list_page, prefix=b"n/", keys_only=True), *record_reads(environment)]
        reads += [partial(list_page, prefix=b"n/%02d" % number, count_only=True) for number in range(6)]
        reads += [partial(get, key=b"n/%03d" % number) for number in range(52)]
        return Store(KvMachine(), environment.state_hash, [*versions, driver.path.read_bytes()], reads, COMMANDS)


class Files(Machine):
    files: Table[int, bytes]

    @command
    def write(self, name: int, content: bytes) -> None:
        self.files[name] = content


def custom_store(directory: Path) -> Store:
    """Rows are overwritten in place, so an outdated page has the same keys as the current one."""
    rng, versions = random.Random(0), []
    with LocalMember(Files) as member:
        environment = member._environment
        for number in range(120):
            member.do(Files.write, number % 40, rng.randbytes((200, 200, 3000, 9000)[number % 4]))
            if number > 110:
                environment.flush()
                versions.append(environment.path.read_bytes())
        return Store(environment.machine, environment.state_hash, versions, record_reads(environment), [])


def observe(environment: Environment, store: Store) -> Iterator[object]:
    """Yields the result of each read and write. Like a member, it applies nothing after a failed entry."""

    def read_all() -> Iterator[object]:
        for read in store.reads:
            try:
                with environment.reader() as trees:
                    result = read(trees)
            except DAMAGE_ERRORS:
                result = ERROR
            except Compacted as error:
                result = str(error)
            yield result

    yield from read_all()
    environment.page_usage()
    try:
        with environment.path.open("rb") as file:
            yield environment.pin()
            environment.meta_page(lambda size, offset: os.pread(file.fileno(), size, offset))
        environment.release_all_pins()
        entries = [(EntryKind.COMMANDS, encode_batch(Batch(WALL_MS, (write,)))) for write in store.writes]
        for kind, data in (*entries, (EntryKind.NOOP, b"a-0000000000000000")):
            entry = Entry(environment.applied.index + 1, 1, kind, environment.applied.time_ms, data)
            yield apply(environment, [entry]), environment.state_hash
        while environment.maintain(1.0, never):
            pass
    except DAMAGE_ERRORS:
        yield ERROR
    else:
        yield from read_all()


def is_found(environment: Environment, *, with_records: bool) -> bool:
    """Checks the open state as the scrubber does."""
    try:
        check = Check(os.fsencode(environment.path), environment.first_pages(), records=False)
        if run_check(check, environment.machine).kind == "damaged":
            return True
        if with_records:
            scrub(environment)
    except DAMAGE_ERRORS:
        return True
    return False


def trial(path: Path, store: Store, expected: list[object], damage: Damage, *, is_running: bool) -> Iterator[str]:
    """Yields what it has learned, as early as possible, because the next step can end the process."""
    with_records = damage.what == "lost write"
    path.write_bytes(store.versions[-1])
    if not is_running:
        damage.write_to(path)
        if run_check(Check(os.fsencode(path), b"", records=False), store.machine).kind == "damaged":
            yield "found"
    try:
        environment = Environment.open(path, store.machine)
    except DAMAGE_ERRORS:
        yield "error"
        return
    if environment.state_hash != store.state_hash:  # A start compares the hash with that of its checkpoint.
        yield "error"
        return
    if is_running:
        damage.write_to(path)
    if (is_running or with_records) and is_found(environment, with_records=with_records):
        yield "found"
    for actual, wanted in zip(observe(environment, store), expected, strict=False):
        if actual != wanted:
            yield "error" if actual == ERROR else "wrong"
    if is_found(environment, with_records=with_records):
        yield "found after writes"


def fence_of(environment: Environment) -> Fence:
    """Locates the damage as the scrubber does."""
    try:
        check = Check(os.fsencode(environment.path), environment.first_pages(), records=False, locates=True)
    except DAMAGE_ERRORS:
        return TOTAL_FENCE
    return run_check(check, environment.machine).fence


def fenced_trial(path: Path, store: Store, expected: list[object], damage: Damage) -> Iterator[str]:
    """Yields each way in which the fence has failed to contain damage that the page check finds."""
    path.write_bytes(store.versions[-1])
    environment = Environment.open(path, store.machine)
    damage.write_to(path)
    if not is_found(environment, with_records=False):
        return
    environment.set_fence(fence := fence_of(environment))
    if fence == NO_FENCE:
        yield "not located"
    if fence.is_total:
        yield "total"
    for number, (actual, wanted) in enumerate(zip(observe(environment, store), expected, strict=False)):
        is_pin = number == len(store.reads)  # A checkpoint ignores the fence, and gives no result to a client.
        if actual not in (wanted, ERROR) and not is_pin:
            yield f"wrong result {number}"
    # A page with a transaction ID from the future has intact content, and becomes valid when that ID is reached.
    if fence_of(environment) != fence and damage.what != "transaction":
        yield "different after writes"


def in_child(events: Iterator[str]) -> set[str]:
    """Returns the events. A fatal signal or an endless loop adds the event `crash`."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            faulthandler.disable()
            system.disable_core_dumps()
            resource.setrlimit(resource.RLIMIT_FSIZE, (MAX_FILE_BYTES, MAX_FILE_BYTES))
            signal.setitimer(signal.ITIMER_PROF, HANG_CPU_SECONDS)
            for event in events:
                os.write(writing, f"{event}\n".encode())
        except Exception as error:
            # Other errors can also result from a bug, so they may end the member. For example, a record of a different
            # tree cannot be decoded. BadValsizeError normally means that a key is too long.
            is_from_storage = isinstance(error, lmdb.Error | WrongState | UnknownLayout)
            must_be_damage = is_from_storage and not isinstance(error, lmdb.BadValsizeError)
            os.write(writing, f"{'unrecognized' if must_be_damage else 'crash'}\n{error!r}\n".encode())
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading) as pipe:
        seen = set(pipe.read().splitlines())
    return seen | {"crash"} if os.waitpid(child, 0)[1] else seen


def is_acceptable(damage: Damage, events: set[str]) -> bool:
    """A wrong result must be found even if writes come first, unless they overwrite the evidence of a lost write."""
    if "unrecognized" in events:
        return False
    if "crash" in events or ("wrong" in events and damage.what == "lost write"):
        return "found" in events
    return "wrong" not in events or ("found" in events and bool(events & {"error", "found after writes"}))


@pytest.fixture(scope="module", params=[key_value_store, custom_store], ids=["keys", "rows"])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Store:
    return request.param(tmp_path_factory.mktemp("store"))


def run_trials(path: Path, store: Store, trials: list[tuple[Damage, bool]], fenced: set[str]) -> set[str]:
    """Checks the events of each trial, and returns all of them. An event in `fenced` repeats it with a fence."""
    path.write_bytes(store.versions[-1])
    with closing(Environment.open(path, store.machine)) as environment:
        expected = list(observe(environment, store))
        assert ERROR not in expected
        assert not is_found(environment, with_records=True)
        assert fence_of(environment) == NO_FENCE
    failures, all_events, repeated = [], set[str](), set[Damage]()
    for damage, is_running in trials:
        events = in_child(trial(path, store, expected, damage, is_running=is_running))
        all_events |= events
        if not is_acceptable(damage, events):
            failures.append(f"{damage}, {'running' if is_running else 'stopped'}: {sorted(events)}")
        if events & fenced:
            repeated.add(damage)
    for damage in sorted(repeated):
        events = in_child(fenced_trial(path, store, expected, damage))
        # A checkpoint reads the meta page and the main tree despite a total fence, so LMDB can still crash.
        if events - ({"total", "crash"} if "total" in events else set()):
            failures.append(f"{damage}, fenced: {sorted(events)}")
    assert not failures, "\n".join(failures)
    return all_events


def trials_of(store: Store, rng: random.Random) -> list[tuple[Damage, bool]]:
    """A start rewrites both meta pages, so they are only damaged in a running member."""
    damages = damages_of(store.versions[-1], store.versions[:-1], rng)
    return [(one, running) for one in damages for running in (True, False) if running or one.page.kind != "meta"]


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", range(4))
def test_every_damage_to_every_kind_of_page_of_every_tree(tmp_path: Path, store: Store, seed: int) -> None:
    run_trials(tmp_path / "state", store, trials_of(store, random.Random(seed)), {"found"})


@pytest.mark.parametrize("store", [key_value_store], ids=["keys"], indirect=True)
def test_damaged_page_gives_right_results_or_errors_or_is_found(tmp_path: Path, store: Store) -> None:
    """Damages each field in one page, and also the pages through which every read passes."""
    rng = random.Random(0)
    trials = trials_of(store, rng)
    rng.shuffle(trials)
    kinds = {damage.page[:2] for damage, _ in trials}
    assert {tree for tree, _ in kinds} >= {"newer", "main", *KvMachine.trees}
    assert kinds >= set(product(("free list", "revisions"), ("branch", "leaf", "overflow")))
    central = set(product(("newer", "main", "keys"), ("zeroed", "record count", "outdated child", "last page", "key")))
    chosen = {damage.what: (damage, is_running) for damage, is_running in trials}.values()
    added = [
        (damage, True) for damage, is_running in trials if is_running and (damage.page.tree, damage.what) in central
    ]
    assert run_trials(tmp_path / "state", store, [*chosen, *added], {"wrong", "crash"}) >= {"wrong", "error", "found"}


@pytest.mark.parametrize("store", [key_value_store], ids=["keys"], indirect=True)
def test_housekeeping_and_checkpoints_do_not_read_a_fenced_page(tmp_path: Path, store: Store) -> None:
    """Both read the store's metadata, and LMDB crashes on some of these pages."""
    damages = [one for one, running in trials_of(store, random.Random(3)) if running and one.page.tree == "kv"]
    assert "crash" in run_trials(tmp_path / "state", store, [(one, True) for one in damages], {"found"})


@pytest.mark.parametrize("leaves", [(0,), (9,), (-1,), (3, 8, 13)], ids=str)
def test_damaged_leaves_leave_most_keys_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, leaves: tuple[int, ...]
) -> None:
    monkeypatch.setattr(damaged_ranges, "MAX_RANGES", 2)
    keys = [b"%04d" % number + b"x" * 100 for number in range(600)]
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        environment = driver.environment
        driver.commands(*(encode_put(key, key) for key in keys))
        file = driver.path.read_bytes()
        pages, hidden = [page for page in pages_of(file) if page[:2] == ("keys", "leaf")], set()
        for page in (pages[leaf] for leaf in leaves):
            hidden |= {node.key[: len(keys[0])] for node in nodes_of(file, page.number)}
            Damage(page, "zeroed", ((page.number * PAGESIZE, bytes(PAGESIZE)),)).write_to(driver.path)
        environment.set_fence(fence := fence_of(environment))
        assert len(fence.ranges["keys"]) == min(2, len(leaves))
        readable, written = [], []
        for key in keys:
            with suppress(RecordDamaged), environment.reader() as trees:
                assert get(trees, key).value == key
                readable.append(key)
        for key in keys[::5]:
            with suppress(RecordDamaged):
                driver.commands(encode_put(key, b"new"))
                written.append(key)
        assert hidden.isdisjoint(readable + written)
        assert min(len(readable), 5 * len(written)) > len(keys) * (0.8 if len(leaves) == 1 else 0.4)
        with pytest.raises(RecordDamaged), environment.reader() as trees:
            list_page(trees, count_only=True)
        with pytest.raises(RecordDamaged), environment.thread_reader() as reader:
            get(reader.trees, min(hidden))
        driver.commands(encode_compact(environment.revision))
        with pytest.raises(RecordDamaged):  # A deletion could make LMDB rebalance the damaged page.
            driver.maintain()
        assert fence_of(environment) == fence
