"""Shows that the checks of the long tests report the faults that they exist to find."""

from collections.abc import Callable

import httpx
import pytest
from tests.etcd.kubernetes.informer import Informer
from tests.etcd.kubernetes.ledger import Ledger
from tests.etcd.kubernetes.resource_use import still_growing


@pytest.mark.parametrize(
    ("size", "grows"),
    [
        pytest.param(lambda _: 100, False, id="constant"),
        pytest.param(lambda minute: min(minute, 15) * 10, False, id="warm-up"),
        pytest.param(lambda minute: 100 + minute % 7 * 20, False, id="sawtooth"),
        pytest.param(lambda minute: 130 if minute == 50 else 100, False, id="brief-spike"),
        pytest.param(lambda minute: 100 + minute % 7 * 10 if minute < 40 else 160, False, id="freed-memory-is-kept"),
        pytest.param(lambda minute: minute, True, id="steady-growth"),
        pytest.param(lambda minute: 100 + minute % 7 * 20 + minute * 3, True, id="sawtooth-with-a-leak"),
        pytest.param(lambda minute: 100 if minute < 55 else 150, True, id="late-step"),
    ],
)
def test_only_a_quantity_that_keeps_rising_is_reported(size: Callable[[int], int], grows: bool) -> None:
    samples = [{"memory": size(minute), "log": 1} for minute in range(60)]
    assert still_growing(samples) == (["memory"] if grows else [])


def test_too_few_samples_are_rejected() -> None:
    with pytest.raises(ValueError, match="at least 30 samples"):
        still_growing([{"memory": 1}] * 29)


@pytest.mark.parametrize(
    ("view", "violations"),
    [
        ({"kept": 1}, []),
        ({"kept": 1, "maybe-deleted": 3, "maybe-created": 4}, []),
        ({}, ["kept is lost"]),
        ({"kept": 1, "deleted": 2}, ["deleted exists although it was deleted"]),
        ({"kept": 1, "stranger": 9}, ["stranger was never created"]),
        ({"kept": 5}, ["kept has the version 5 instead of 1"]),
    ],
)
def test_the_ledger_accepts_only_views_that_match_the_acknowledged_writes(
    view: dict[str, int], violations: list[str]
) -> None:
    ledger = Ledger({"kept": 1, "deleted": 2, "maybe-deleted": 3}, {"deleted"}, {"maybe-deleted", "maybe-created"})
    assert ledger.violations(view) == violations


@pytest.mark.parametrize(
    ("kind", "name", "version", "valid"),
    [
        ("DELETED", "a", 6, True),
        ("ADDED", "b", 6, True),
        ("ADDED", "b", 5, False),
        ("ADDED", "a", 6, False),
        ("DELETED", "b", 6, False),
    ],
)
async def test_the_informer_reports_repeated_missing_and_reordered_events(
    kind: str, name: str, version: int, valid: bool
) -> None:
    async with httpx.AsyncClient() as unused:
        informer = Informer(unused, "/")
    informer.apply("ADDED", {"name": "a", "resourceVersion": "5"})
    informer.apply(kind, {"name": name, "resourceVersion": str(version)})
    assert (informer.violations == []) == valid
