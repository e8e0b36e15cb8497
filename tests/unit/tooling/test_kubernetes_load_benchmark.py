"""Tests the model, the search and the report of the Kubernetes load. tests/etcd/kubernetes tests its generator."""

import pytest
from benchmarks.kubernetes_load.model import LOWEST_MULTIPLE, NODES, PRECISION, Outcome, Plan, model_of, next_multiple
from benchmarks.kubernetes_load.results import Run, Step, section, target


def search(capacity: float) -> dict[float, bool]:
    verdicts = {1.0: capacity >= 1}
    while (multiple := next_multiple(verdicts)) is not None:
        assert multiple not in verdicts
        verdicts[multiple] = multiple <= capacity
    return verdicts


def run_of(capacity: float) -> Run:
    steps = [
        Step(Plan(multiple, 30), Outcome({"writes": 10 if passed else 2000}, {}, {}), [0.5, 0.3], [0.4, 0.2], 0.1)
        for multiple, passed in search(capacity).items()
    ]
    return Run(steps, steps[0])


def test_model_has_the_documented_size_and_rates() -> None:
    model = model_of(NODES)
    assert (model.pods, model.events, model.watched_resources) == (150_000, 180_000, 57)
    assert [round(rate) for rate in model.rates.values()] == [500, 17, 10, 40, 50]
    assert round(model.value_bytes["update pod status"], -2) == 3500


@pytest.mark.parametrize("capacity", [0.13, 0.7, 1, 3.3, 15])
def test_search_finds_the_capacity_within_eight_further_steps(capacity: float) -> None:
    verdicts = search(capacity)
    assert capacity / PRECISION < max(multiple for multiple, passed in verdicts.items() if passed) <= capacity
    assert len(verdicts) <= 9


def test_step_with_an_error_or_slow_events_or_no_samples_is_not_sustained() -> None:
    assert Outcome({"writes": 1000, "events": 1000}, {}, {}).sustained
    assert not Outcome({"writes": 1, "events": 1001}, {}, {}).sustained
    assert not Outcome({"writes": 1}, {}, {"an event is missing": 1}).sustained
    assert not Outcome({}, {}, {}).sustained


def test_page_compares_with_the_faster_etcd_and_the_target_with_etcd_3_6() -> None:
    runs = {"etcd 3.4.23": run_of(8), "etcd 3.6.13": run_of(2), "Oarlock": run_of(4)}
    text = section(runs)
    assert "| **4.00x** (4.18x failed) | **8.00x** (8.35x failed) | **2.00x** (2.09x failed) |" in text
    assert "0.50 times the load of etcd 3.4.23" in text
    assert "one core at 8.0x, and its event loop alone at 10.0x" in text
    assert "would need 0.6 cores" in text
    assert target(runs).endswith("2.00, met")


def test_system_that_sustains_no_load_is_reported() -> None:
    runs = {"Oarlock": run_of(0), "etcd 3.6.13": run_of(2)}
    assert f"| None ({LOWEST_MULTIPLE:.2f}x failed) |" in section(runs)
    assert target(runs).endswith("0.00, MISSED")
