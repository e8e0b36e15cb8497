"""Runs every recipe of docs/use/python.md exactly as printed, while members and programs are killed.

Nothing is lost, nothing doubled, and nothing stays held by a dead process. `OARLOCK_RECIPES_SECONDS` makes it last
longer (`make test-long PART=soak`).
"""

import asyncio
import contextlib
import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial

import pytest
from tests.support import manual
from tests.support.process_cluster import ProcessCluster, cluster
from tests.support.waiting import wait_until

from oarlock.client import Client, uuid7

SECONDS = float(os.environ.get("OARLOCK_RECIPES_SECONDS", "12"))
PATIENCE_SECONDS = 120.0


def recipes(edition: manual.Edition) -> dict[str, str]:
    blocks = manual.code_blocks(manual.sections(edition.page("use/python.md"))["Recipes"], "python")
    return {re.match(r'"""(\w+)\.py', text)[1]: text for text in blocks}  # type: ignore[index]


class Programs:
    def __init__(self, root: pathlib.Path, endpoints: str, edition: manual.Edition) -> None:
        self.root = root
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self._environment = {**os.environ, "OARLOCK_ENDPOINTS": endpoints}
        for name, text in recipes(edition).items():
            (root / f"{name}.py").write_text(text)

    def start(self, program: str, *arguments: str, name: str = "") -> subprocess.Popen[bytes]:
        label = f"{program}-{name or len(self.running)}"
        with (self.root / f"{label}.log").open("ab") as log:
            command = [sys.executable, str(self.root / f"{program}.py"), *arguments]
            self.running[label] = subprocess.Popen(command, env=self._environment, stdout=log, stderr=log)
        return self.running[label]

    def output(self, label: str) -> list[str]:
        return (self.root / f"{label}.log").read_text().splitlines()

    def end(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()


@contextlib.contextmanager
def programs(
    root: pathlib.Path, running: ProcessCluster, edition: manual.Edition = manual.CURRENT
) -> Iterator[Programs]:
    made = Programs(root, ",".join(member.client_url for member in running.members.values()), edition)
    try:
        yield made
    finally:
        made.end()


async def disturb(running: ProcessCluster, made: Programs, rng: random.Random) -> None:
    """Members die and come back, the leader first; so do programs that others can replace."""
    end = time.monotonic() + SECONDS
    while time.monotonic() < end:
        await asyncio.sleep(rng.uniform(1.0, 2.0))
        name = await running.leader() if rng.random() < 0.6 else rng.choice(list(running.members))
        running.members[name].kill()
        label = rng.choice(["leader-a", "leader-b", "worker-a", "worker-b", "service-b"])
        made.running[label].kill()
        made.running[label].wait()
        await asyncio.sleep(rng.uniform(0.2, 1.5))
        running.members[name].start()
        program, _, who = label.partition("-")
        made.start(program, who, *(["10.0.0.2:80"] if program == "service" else []), name=who)
        await running.participating(name, seconds=PATIENCE_SECONDS)


def test_recipes_have_at_most_30_lines() -> None:
    found = recipes(manual.CURRENT)
    assert len(found) == 7
    for name, text in found.items():
        assert len(text.splitlines()) <= 30, name


@pytest.mark.slow
async def test_every_recipe_stays_correct_while_members_and_programs_are_killed(
    tmp_path: pathlib.Path, edition: manual.Edition
) -> None:
    file = tmp_path / "ledger"
    file.write_text("0 0")
    rounds = int(SECONDS)
    often = ("--snapshot-entries", "1000")  # or in an hour each start would read a longer log
    async with cluster(tmp_path, "a", "b", "c", options=often) as running:
        with (
            programs(tmp_path, running, edition) as made,
            Client(*made._environment["OARLOCK_ENDPOINTS"].split(",")) as store,
        ):
            for who in ("a", "b"):
                made.start("leader", who, name=who)
                made.start("worker", who, name=who)
                made.start("service", who, "10.0.0.2:80", name=who)
                made.start("lock", str(file), str(rounds), name=who)
                made.start("count", str(5 * rounds), name=who)
                made.start("transfer", str(5 * rounds), name=who)
            made.start("config", name="a")
            feeding = asyncio.create_task(asyncio.to_thread(feed, store, 4 * rounds))
            await disturb(running, made, random.Random(1))
            jobs = await feeding
            for label in [f"{program}-{who}" for program in ("lock", "count", "transfer") for who in ("a", "b")]:
                code = await asyncio.to_thread(made.running[label].wait, PATIENCE_SECONDS + SECONDS)
                assert code == 0, made.output(label)[-20:]
            await asyncio.to_thread(check_results, store, made, jobs, file, rounds)
        assert running.complaints() == []


def feed(store: Client, count: int) -> list[str]:
    """Jobs, and changes of the configuration."""
    patient = Client(*store._calls.endpoints.urls, timeout=60)
    jobs = []
    with patient:
        for number in range(count):
            jobs.append(f"jobs/{uuid7()}")
            patient.put(jobs[-1], f"job {number}")
            patient.put("config/number", str(number))
            time.sleep(SECONDS / count)
    return jobs


until = partial(wait_until, seconds=PATIENCE_SECONDS, interval=0.1)


def working_leader(store: Client) -> str:
    """Returns the program that writes as the leader. The election itself may still name one that was just killed."""
    store.delete("billing/last-run")
    until(lambda: store.get("billing/last-run"), "no program writes as the leader")
    return store.get("billing/last-run").text


def check_results(store: Client, made: Programs, jobs: list[str], file: pathlib.Path, rounds: int) -> None:
    until(lambda: not store.list("jobs/"), "jobs are left")
    assert {item.key: item.text for item in store.list("done/")} == {
        f"done/{job}": f"JOB {number}" for number, job in enumerate(jobs)
    }
    assert store.get("visits").text == str(10 * rounds)  # type: ignore[union-attr]
    assert sum(int(item.text) for item in store.list("accounts/")) == 300
    assert file.read_text().split()[1] == str(2 * rounds)
    wanted = [str({"config/number": str(number)}) for number in range(len(jobs))]
    until(lambda: (made.output("config-a") or [""])[-1].endswith(wanted[-1]), "the configuration is not told")
    messages = [line.removeprefix("config: ") for line in made.output("config-a") if line.startswith("config: {'")]
    assert messages == sorted(messages, key=wanted.index), "the configuration must never go back"
    assert len(set(messages)) > len(wanted) / 4

    leader = working_leader(store)
    for label in (f"leader-{leader}", "service-a"):
        made.running[label].kill()
        made.running[label].wait()
    other = "b" if leader == "a" else "a"
    until(lambda: working_leader(store) == other, "nobody leads after the leader's death")
    assert store.leader("locks/billing") == other
    until(lambda: [item.key for item in store.list("services/web/")] == ["services/web/b"], "a dead service is listed")
    for label in (f"leader-{other}", "config-a"):
        made.running[label].terminate()
        assert made.running[label].wait(PATIENCE_SECONDS) == 0, made.output(label)[-20:]
    assert store.leader("locks/billing") is None, "the leader must resign on SIGTERM"


@pytest.mark.slow
async def test_configuration_recipe_survives_a_start_during_an_outage_and_a_compaction(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a") as running:
        member = running.members["a"]
        with programs(tmp_path, running) as made, Client(member.client_url, timeout=60) as store:
            store.put("config/a", "1")
            member.kill()
            follower = made.start("config", name="a")
            until(lambda: made.output("config-a"), "the program reports no outage")
            member.start()
            until(lambda: made.output("config-a")[-1] == "config: {'config/a': '1'}", "the program has not loaded")

            follower.send_signal(signal.SIGSTOP)
            member.kill()
            member.start()
            store.delete("config/a")
            store.put("config/b", "2")
            response = await running.http.post(
                f"{member.client_url}/v1/compact",
                json={"revision": store.put("other", "")},
                headers={"Authorization": ""},
            )
            assert response.is_success, response.text
            follower.send_signal(signal.SIGCONT)
            until(lambda: made.output("config-a")[-1] == "config: {'config/b': '2'}", "the program has not reloaded")
            assert "compacted" in made.output("config-a")[-2]
