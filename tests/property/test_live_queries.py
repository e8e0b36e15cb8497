"""Compares live queries with ordinary queries under random commands, subscriptions and pauses."""

import asyncio
import random
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from tests.support.live_board import LiveBoard, live_board

from oarlock.typed.rows import changed_keys, reads
from oarlock.typed.rows.span_index import SpanIndex

PLAYERS = 12


def random_query(rng: random.Random) -> tuple[str, dict[str, Any]]:
    player = rng.randrange(PLAYERS)
    return rng.choice(
        [
            ("points", {"player": player}),
            ("indirect", {"player": player}),
            ("last_of", {"players": [0, player]}),
            ("between", {"start": player, "stop": player + rng.randrange(8)}),
            ("best", {}),
            ("players", {}),
            ("commands", {}),
        ]
    )


async def random_command(board: LiveBoard, rng: random.Random) -> None:
    player, points = rng.randrange(PLAYERS), rng.randrange(PLAYERS)
    if rng.random() < 0.15:
        await board.do("fill", start=player, stop=player + rng.randrange(6), points=points)
    else:
        await board.do("set", player=player, points=rng.choice([points, None]))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_live_result_converges_to_the_ordinary_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng, watched = random.Random(seed), []
    if seed % 2:
        monkeypatch.setattr(changed_keys, "MAX_KEYS", 2)
        monkeypatch.setattr(reads, "MAX_READS", 3)
    async with live_board(tmp_path) as board:
        for _ in range(30):
            while len(watched) < 16:
                name, arguments = random_query(rng)
                watched.append((name, arguments, board.watch(name, **arguments)))
            board.hub.close(watched.pop(rng.randrange(len(watched)))[2].subscription)
            for *_, recorder in watched:
                recorder.paused = bool(recorder.results) and rng.random() < 0.2
            await asyncio.gather(*[random_command(board, rng) for _ in range(rng.randint(1, 3))])
            for *_, recorder in watched:
                recorder.resume()
            await board.settled()
            for name, arguments, recorder in watched:
                assert recorder.values[-1] == await board.query(name, **arguments), (name, arguments)
                assert all(a.revision <= b.revision and a.data != b.data for a, b in pairwise(recorder.results))


@pytest.mark.parametrize("seed", range(10))
def test_span_index_finds_exactly_the_spans_that_contain_a_key(seed: int) -> None:
    rng, index, spans = random.Random(seed), SpanIndex[int](), {}
    for item in range(200):
        low = rng.randrange(100)
        spans[item] = (
            bytes([low]),
            bytes([low, 0] if rng.random() < 0.2 else [low + rng.randint(1, rng.choice([3, 99]))]),
        )
        index.add(spans[item], item)
        if rng.random() < 0.6:
            removed = rng.choice(list(spans))
            index.remove(spans.pop(removed), removed)
        key = bytes([rng.randrange(120)])
        assert set(index.matching([key])) == {one for one, (low, high) in spans.items() if low <= key < high}
