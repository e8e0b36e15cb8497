"""Rule 52 (defragmentation): the schedule, the turns, and the routes of a real member."""

from pathlib import Path

import pytest
from tests.support.in_process_member import running_member

from oarlock.runtime.replacement import defragmentation_schedule as schedule
from oarlock.runtime.replica.defragmentation_turns import Stage, Turns

MIB = 1 << 20


def test_most_of_the_file_must_be_free_and_the_gain_substantial() -> None:
    assert schedule.is_fragmented(used=300, spare=301, min_gain=256)
    assert not schedule.is_fragmented(used=300, spare=300, min_gain=256)
    assert not schedule.is_fragmented(used=1, spare=255, min_gain=256)


def test_automatic_run_does_not_make_the_disk_low_on_space() -> None:
    fits = [schedule.has_room(16 * MIB, free * MIB, 64 * MIB) for free in (18, 19, 70, 83)]
    assert fits == [False, True, False, True]


def run_minutes(fragmented_by_minute: list[bool]) -> list[int]:
    state, minutes = schedule.Schedule(600, False, 0), []
    for minute, fragmented in enumerate(fragmented_by_minute):
        state = schedule.observe(state, minute * 60, 600, fragmented=fragmented)
        if schedule.is_due(state, minute * 60, is_leader=False):
            state = schedule.after_attempt(state, minute * 60)
            minutes.append(minute)
    return minutes


def test_pages_that_are_used_again_cause_no_loop() -> None:
    assert run_minutes([True, True, True, False, False] * 100) == []
    assert run_minutes([True] * 300) == [10, 31, 72, 153]
    assert run_minutes([True] * 40 + [False] * 1440 + [True] * 11) == [10, 31, 1490]


def test_turns_go_to_one_follower_at_a_time_and_a_silent_follower_loses_its_turn() -> None:
    turns = Turns()
    turns.note_leadership(2, 0)

    def report(peer: str, stage: Stage, now: float) -> bool:
        turns.on_report(peer, stage, now)
        return turns.grants(peer, now)

    assert not turns.may_start(0), "a new leader does not know yet who is defragmenting"
    assert not report("a", Stage.WAITING, 1)
    assert not report("b", Stage.WAITING, 7)
    assert report("a", Stage.WAITING, 7)
    assert not report("c", Stage.RUNNING, 8)
    assert not report("a", Stage.WAITING, 8), "a requested run counts too"
    assert not report("b", Stage.WAITING, 17)
    assert report("b", Stage.WAITING, 19)
    assert not turns.may_start(19)
    assert not report("b", Stage.IDLE, 20)
    assert turns.may_start(20)
    turns.stage = Stage.RUNNING
    assert not report("a", Stage.WAITING, 21)


@pytest.mark.slow
@pytest.mark.parametrize("route", ["/admin/defragment", "/v3/maintenance/defragment"])
async def test_routes_return_space_or_name_the_missing_space(
    tmp_path: Path, route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_member(tmp_path) as member:
        client = member.client
        port = member.peer if "admin" in route else client
        for value in (bytes(1 << 20), bytes(1 << 20), b"kept"):
            (await client.put("/v1/kv/key", content=value)).raise_for_status()
        (await client.post("/v3/kv/compaction", json={"revision": member.node.revision})).raise_for_status()
        assert (await member.stranger.post("/admin/defragment")).status_code == 401
        with monkeypatch.context() as patch:
            patch.setattr(member.node.directory, "free_bytes", lambda: 1000)
            rejected = await port.post(route, json={})
        assert rejected.status_code == (507 if "admin" in route else 429)
        assert "only 1000 bytes are free; enlarge the volume" in rejected.text
        (await port.post(route, json={})).raise_for_status()
        status = (await client.post("/v3/maintenance/status", json={})).json()
        (file,) = member.node.directory.state.glob("*.mdb")
        assert int(status["dbSizeInUse"]) <= int(status["dbSize"]) == file.stat().st_size < 1 << 20
        assert (await client.get("/v1/kv/key")).content == b"kept"
