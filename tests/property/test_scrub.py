"""Rule 50 (record checks): under writes, the scrub finishes, finds lost records and raises no false alarm."""

import random
from contextlib import closing
from pathlib import Path

import pytest
from tests.golden.kv.histories import Commands
from tests.support.record_damage import overwrite, raw_records
from tests.support.state_machine_driver import Driver, TickingClock, never

from oarlock import Machine, Table, command
from oarlock.cluster.versions import PAGED_RECORDS_SINCE, RANGES_SINCE
from oarlock.kv import KvMachine, encode_put
from oarlock.machine import Command, RecordDamaged
from oarlock.machine.integrity.scrub import Scrub
from oarlock.machine.integrity.verify import inspect
from oarlock.testing import LocalMember


@pytest.mark.parametrize("seed", range(3))
def test_scrub_of_a_changing_store_finishes_without_a_false_alarm(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        environment = driver.environment
        driver.version(RANGES_SINCE)
        commands, scrub, passes = Commands(seed, environment), Scrub(environment), 0
        for number in range(900):
            if number == seed * 300:
                driver.version(PAGED_RECORDS_SINCE)
            driver.time_ms += 10_000
            put = encode_put(b"a/%d" % rng.randrange(9), bytes(rng.choice((1, 1, 5000))))
            entry = driver.batch(commands.command(), Command(put, f"{rng.random()}", bytes(16)), commands.command())
            is_shared = rng.random() < 0.7
            job, clock = environment.begin([entry], share=is_shared), TickingClock()
            while not job.run(0.5, never if is_shared else clock):
                assert not scrub.step(1000)
            if rng.random() < 0.1:
                job.abort()
            else:
                job.commit()
            for _ in range(rng.choice((0, 0, 0, 12))):
                environment.maintain(0.5, TickingClock())
            if rng.random() < 0.7 and scrub.step(rng.choice((1, 1000, 20_000))):
                scrub, passes = Scrub(environment), passes + 1
        assert passes >= 5
        environment.flush()
        environment.copy_to(tmp_path / "copy")
        assert inspect(tmp_path / "copy", KvMachine()).head.revision == environment.revision


def test_key_that_is_missing_from_both_trees_is_found_under_writes(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(PAGED_RECORDS_SINCE)
        driver.commands(*(encode_put(b"%02d" % number, b"") for number in range(20)))
        for tree in ("keys", "revisions"):
            overwrite(driver.environment, tree, raw_records(driver.environment, tree)[5][0], None)
        scrub = Scrub(driver.environment)

        def run() -> None:
            for _ in range(100):
                driver.commands(encode_put(b"00", b""), encode_put(b"99", b""))
                scrub.step(2000)

        with pytest.raises(RecordDamaged, match="'keys' do not match their digest"):
            run()


def test_scrub_resumes_from_every_position(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(PAGED_RECORDS_SINCE)
        driver.commands(*(encode_put(b"%d" % (number % 3), b"") for number in range(9)))
        scrub, positions = Scrub(driver.environment), []
        while not scrub.step(1):
            positions.append(scrub.position)
            scrub = Scrub(driver.environment, scrub.position)
        assert positions == sorted(set(positions))
        assert len(positions) > 18
        overwrite(driver.environment, "revisions", raw_records(driver.environment, "revisions")[-1][0], b"damage")
        for position in positions:
            with pytest.raises(RecordDamaged):
                Scrub(driver.environment, position).step(1 << 20)


class Jobs(Machine):
    jobs: Table[int, bytes]
    workers: Table[int, bytes]

    @command
    def change(self, added: list[int], removed: list[int], size: int) -> None:
        self.workers[0] = bytes(size)
        for key in added:
            self.jobs[key] = bytes(size)
        for key in removed:
            self.jobs.pop(key, None)


def test_scrub_of_changing_rows_raises_no_false_alarm() -> None:
    rng = random.Random(0)
    with LocalMember(Jobs) as member:
        scrub, passes = Scrub(member._environment), 0
        for _ in range(400):
            member.do(Jobs.change, rng.sample(range(40), 3), rng.sample(range(40), 2), rng.choice((0, 9, 9000)))
            if scrub.step(rng.choice((1, 9000))):
                scrub, passes = Scrub(member._environment), passes + 1
        assert passes >= 10


def test_scrub_overtakes_a_queue_that_moves_faster_than_its_steps() -> None:
    with LocalMember(Jobs) as member:
        member.do(Jobs.change, list(range(20)), [], 1)
        scrub, first = Scrub(member._environment), 0
        while not scrub.step(1):
            if not scrub.is_behind:
                member.do(Jobs.change, list(range(first + 20, first + 25)), list(range(first, first + 5)), 1)
                first += 5
            assert first < 500
