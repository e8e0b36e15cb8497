"""Tests indexes, including a comparison with a model under random commands."""

import itertools
import random
from dataclasses import dataclass

import pytest

from oarlock import Error, Index, Machine, MachineError, Rejected, Table, command, query
from oarlock.testing import LocalMember
from oarlock.typed import TypedMachine
from oarlock.typed.indexes.index_check import STEP_KEYS


@dataclass
class Job:
    queue: str
    run_at: float
    name: str | None = None


class Jobs(Machine):
    jobs: Table[int, Job]
    due = Index("jobs", lambda job: (job.queue, job.run_at))
    named = Index("jobs", lambda job: job.name, unique=True)

    @command
    def put(self, key: int, job: Job) -> list[int]:
        self.jobs[key] = job
        return list(self.due)

    @command
    def remove(self, key: int) -> list[int]:
        self.jobs.pop(key, None)
        return list(self.due)

    @command
    def modify(self, key: int, run_at: float, name: str | None) -> None:
        if (job := self.jobs.get(key)) is not None:
            job.run_at, job.name = run_at, name

    @command
    def swap_names(self, one: int, other: int) -> None:
        first, second = self.jobs[one], self.jobs[other]
        self.jobs[one] = Job(first.queue, first.run_at, second.name)
        self.jobs[other] = Job(second.queue, second.run_at, first.name)

    @command
    def assign_and_modify(self, key: int) -> None:
        self.jobs[key] = job = Job("before", 0)
        job.queue = "after"

    @query
    def next(self, queue: str) -> Job | None:
        row = self.due.first(prefix=(queue,))
        return row[1] if row else None


@pytest.fixture
def jobs():
    with LocalMember(Jobs) as member:
        yield member


def test_an_index_has_the_reading_methods_of_a_table(jobs):
    rows = {1: Job("b", 2.5, "x"), 2: Job("a", 9), 3: Job("b", -1), 4: Job("b", 2.5), 5: Job("bb", 0, "xy")}
    for key, job in rows.items():
        jobs.do(Jobs.put, key, job)
    with jobs.read() as state:
        due, named = state.due, state.named
        assert (list(due), list(reversed(due))) == ([2, 3, 1, 4, 5], [5, 4, 1, 3, 2])
        assert [key for key, _ in due.items(prefix=("b",), reverse=True, limit=2)] == [4, 1]
        assert [key for key, _ in due.items(start=("b", 0), stop=("bb", 0))] == [1, 4]
        assert [key for key, _ in due.matching(("b", 2.5))] == [1, 4]
        assert (due.first(prefix=("b",)), due.last(prefix=("b",))) == ((3, rows[3]), (4, rows[4]))
        assert (len(due), len(named), named["x"], named.get("z"), "xy" in named) == (5, 2, rows[1], None, True)
        assert [key for key, _ in named.items(prefix="x")] == [1, 5]
        assert [key for key, _ in state.jobs.items(start=2, stop=5, reverse=True)] == [4, 3, 2]


def test_a_unique_index_is_checked_when_the_command_ends(jobs):
    jobs.do(Jobs.put, 1, Job("a", 0, "x"))
    jobs.do(Jobs.put, 2, Job("a", 0, "y"))
    jobs.do(Jobs.swap_names, 1, 2)
    for attempt in (lambda: jobs.do(Jobs.put, 3, Job("a", 0, "x")), lambda: jobs.do(Jobs.modify, 1, 0, "x")):
        with pytest.raises(Rejected, match="the key 'x' in the unique index named") as rejected:
            attempt()
        assert rejected.value.code == "unique_violation"
    with jobs.read() as state:
        assert [(key, job.name) for key, job in state.named.items()] == [(2, "x"), (1, "y")]


def test_a_value_that_is_modified_after_its_assignment_is_indexed_with_its_final_state(jobs):
    jobs.do(Jobs.assign_and_modify, 1)
    assert (jobs.query(Jobs.next, "before"), jobs.query(Jobs.next, "after")) == (None, Job("after", 0))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_indexes_match_a_model_under_random_commands(jobs, seed):
    rng, model = random.Random(seed), {}

    def in_order(rows):
        return sorted(rows, key=lambda key: (rows[key].queue, rows[key].run_at, key))

    for _ in range(150):
        key, trial = rng.randrange(12), dict(model)
        job = Job(rng.choice("ab"), rng.choice([-1.5, 0.0, 1.0, 1.25]), rng.choice([None, None, *"uvwxyz"]))
        action = rng.choice(["put", "put", "remove", "modify"])
        if action == "put":
            trial[key], call = job, (Jobs.put, key, job)
        elif action == "remove":
            trial.pop(key, None)
            call = (Jobs.remove, key)
        else:
            trial |= {key: Job(model[key].queue, job.run_at, job.name)} if key in model else {}
            call = (Jobs.modify, key, job.run_at, job.name)
        names = [one.name for one in trial.values() if one.name]
        if len(set(names)) < len(names):
            with pytest.raises(Rejected):
                jobs.do(*call)
        else:
            assert jobs.do(*call) == (None if action == "modify" else in_order(trial))
            model = trial
        with jobs.read() as state:
            assert list(state.due.items()) == [(key, model[key]) for key in in_order(model)]
            assert len(state.named) == sum(one.name is not None for one in model.values())


def version(number, **indexes):
    class Words(Machine):
        words: Table[int, str]

        @command
        def put(self, key: int, word: str) -> None:
            self.words[key] = word

    return type("Words", (Words,), {"version": number, **indexes})


def test_a_new_version_builds_rebuilds_and_deletes_an_index():
    with LocalMember(first := version(1)) as member:
        for key, word in enumerate(["pear", "fig", "banana"]):
            member.do(first.put, key, word)
        plain = member._environment._committed.head.digest[:16]
        for number, function, expected in ((2, len, [1, 0, 2]), (3, str.upper, [2, 1, 0])):
            member.upgrade(version(number, order=Index("words", function)))
            with member.read() as state:
                assert list(state.order) == expected
        member.upgrade(version(4))
        assert member._environment._committed.head.digest[:16] == plain


def test_a_version_is_not_activated_if_the_rows_violate_its_unique_index():
    with LocalMember(first := version(1)) as member:
        member.do(first.put, 1, "same")
        member.do(first.put, 2, "same")
        second = version(2, order=Index("words", str, unique=True))
        with pytest.raises(MachineError, match="'same' in the unique index order"):
            member.upgrade(second)
        member.do(first.put, 2, "other")
        member.upgrade(second)


def test_a_changed_index_function_without_a_new_version_fails_with_an_explanation():
    with LocalMember(first := version(1, order=Index("words", len))) as member:
        member.do(first.put, 1, "pear")
        member.upgrade(changed := version(1, order=Index("words", str.upper)))
        with pytest.raises(MachineError) as failed:
            member.do(changed.put, 2, "fig")
        assert "needs a higher `version`" in str(failed.value.__cause__)
        with member.read() as state, pytest.raises(RuntimeError, match="does not match its function"):
            state.order.first()


def test_an_index_of_an_unknown_table_is_rejected_at_definition():
    with pytest.raises(TypeError, match="there is no table 'word' to index; the tables are: words"):
        version(1, order=Index("word", len))


def test_a_large_index_is_checked_in_short_steps_and_again_for_an_unknown_state():
    def fill(self) -> None:
        self.words.update({key: f"word{key}" for key in range(10_000)})

    calls = itertools.count()

    def refactored(word):
        next(calls)
        return word

    with LocalMember(first := version(1, order=Index("words", str), fill=command(fill))) as member:
        member.do(first.fill)
        follower = TypedMachine(version(1, order=Index("words", refactored), fill=command(fill)))
        for _ in range(2):
            steps = []
            with member._environment.reader() as trees:
                with pytest.raises(Error, match="checking the whole index"):
                    follower.view(trees, 0).order.first()
                while follower.index_check_due:
                    before = next(calls)
                    follower.check_indexes(trees)
                    steps.append(next(calls) - before - 1)
                assert len(follower.view(trees, 0).order) == 10_000
            assert max(steps) <= STEP_KEYS < 19_000 < sum(steps)
            member.do(first.put, 1, "unseen")  # The follower gets this state as if from a snapshot.


def test_a_key_or_a_bound_of_the_wrong_type_is_rejected():
    def pair(word) -> tuple[str, int]:
        return word, len(word)

    def mislabeled(word) -> int:
        return word

    cls = version(1, pairs=Index("words", pair), mislabeled=Index("words", mislabeled))
    with LocalMember(cls) as member:
        member.do(cls.put, 1, "fig")
        with member.read() as state:
            pairs = state.pairs
            for wrong in (
                lambda: pairs.get("fig"),
                lambda: ("fig",) in pairs,
                lambda: pairs.first(start="a"),
                lambda: pairs.last(stop=("fig", "9")),
                lambda: pairs.page(limit=1, matching=("fig", "3")),
            ):
                with pytest.raises(TypeError, match=r"the index pairs has keys of type tuple\[str, int\]"):
                    wrong()
            assert (pairs["fig", 3.0], pairs.get(None), state.mislabeled["fig"]) == ("fig", None, "fig")
            for stop in (("g",), ("fig", None), ("fig", 3, 0)):
                assert pairs.first(start=("fig",), stop=stop) == (1, "fig")
