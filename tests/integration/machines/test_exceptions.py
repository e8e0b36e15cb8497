"""Tests that no exception of user code terminates a member process or the thread of an embedded member."""

from pathlib import Path

import pytest
from tests.integration.support import threaded_members
from tests.integration.support.machine_cluster import machine_cluster
from tests.support.raising_machine import NAMES, REJECTIONS, Raising, SoldOut

import oarlock
from oarlock import MachineError, Rejected

ALL_NAMES = (*NAMES, "KeyboardInterrupt")


async def test_no_exception_terminates_a_member(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, "../../support/raising_machine.py:Raising") as cluster:
        http, url = cluster.running.http, f"{cluster.members['a'].client_url}/v1/queries/ask"
        for name in ALL_NAMES:
            await cluster.do("later", name=name)
            for response in (
                await cluster.submit("now", name=name),
                await http.get(url, params={"name": name}),
                await http.get(url, params={"name": name}, headers={"accept": "text/event-stream"}),
            ):
                found = (response.status_code, response.json()["code"], response.json()["detail"])
                expected = (409, *REJECTIONS[name][1:]) if name in REJECTIONS else (500, "machine_error")
                assert found[: len(expected)] == expected, name
            problem = (await cluster.post("a", "accept", value={"name": name})).json()
            assert problem["outcome"] == "not_applied", name
            assert await cluster.do("produce", name=name) == {"name": name}
        assert await cluster.do("add", name="only row") == 1
        await cluster.converge()
        assert len(cluster.events("timer_failed")) >= len(ALL_NAMES)
        assert all("in throw" in event["exception"] for event in cluster.events("timer_failed"))


def test_no_exception_stops_an_embedded_member(tmp_path: Path) -> None:
    with threaded_members.cluster(tmp_path, 1, machine=Raising) as (member,):
        for name in ALL_NAMES:
            expected = Rejected if name in REJECTIONS else MachineError
            with pytest.raises(expected):
                member.do(Raising.now, name)
            with pytest.raises(expected):
                member.query(Raising.ask, name)
            with pytest.raises(expected):
                next(member.watch_query(Raising.ask, name))
        for name in ("SystemExit", "KeyboardInterrupt", "CancelledError"):
            with pytest.raises(RuntimeError, match=name):
                member.do(Raising.accept, {"name": name})
            with pytest.raises(RuntimeError, match=name):
                member.do(Raising.produce, name)
        assert member.do(Raising.add, "only row") == 1


async def test_the_exception_handler_accepts_a_rejection_without_a_message() -> None:
    response = await oarlock.problem(None, SoldOut("milk"))
    assert (response.status_code, b'"detail":"milk"' in response.body) == (409, True)
