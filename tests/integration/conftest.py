"""Integration tests run on the loop that production runs on, and side by side but for those marked `alone`."""

import fcntl
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pytest
import uvloop
from tests.support import process_cluster


def pytest_asyncio_loop_factories(config: Any, item: Any) -> Mapping[str, Callable[[], Any]]:
    return {"uvloop": uvloop.new_event_loop}


def is_alone(item: pytest.Item) -> bool:
    return item.get_closest_marker("alone") is not None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=is_alone, reverse=True)  # first: the other half begins with short ones, for which they wait little


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Tests share a lock, or hold it alone. The first lock keeps others from overtaking the one who waits for that."""
    with open(__file__) as turn, open(process_cluster.__file__) as machine:
        fcntl.flock(turn, fcntl.LOCK_EX)
        fcntl.flock(machine, fcntl.LOCK_EX if is_alone(item) else fcntl.LOCK_SH)
        fcntl.flock(turn, fcntl.LOCK_UN)
        return (yield)
