"""Runs the generator of benchmarks/kubernetes_load against a real etcd, through the proxy that made the recording."""

import itertools
import json
import threading
from pathlib import Path

import msgspec
import pytest
from benchmarks.kubernetes_load.measurement import filled
from benchmarks.kubernetes_load.model import RECORDING, Plan, model_of
from benchmarks.kubernetes_load.proxy import recording_proxy
from tests.etcd import real_etcd

from oarlock.etcd_messages.etcdserverpb import WatchResponse

pytestmark = pytest.mark.long

SMALL = model_of(10)
MODEL = msgspec.structs.replace(SMALL, watched_resources=3, rates=dict.fromkeys(SMALL.rates, 10.0))


async def test_generator_sends_the_requests_that_kube_apiserver_sent(tmp_path: Path) -> None:
    with real_etcd.running(tmp_path) as etcd, recording_proxy(etcd.endpoint) as (url, calls):
        async with filled(MODEL, f"--endpoints={url}") as generator:
            calls.clear()
            for restart in (False, True):
                await generator.send(Plan(1, 1, restart))
                outcome = await generator.outcome()
                assert outcome.errors == {}
                assert set(outcome.samples) == {"writes", "reads", "events"}

    assert outcome.listed > 0
    recording, sent = json.loads(RECORDING.read_text()), {call.shape for call in calls}
    actions = {name: {call["shape"] for call in recorded} for name, recorded in recording["actions"].items()}
    assert sent <= {*recording["start"], *recording["idle"]}.union(*actions.values())
    for name in ("renew node lease", "update node status", "bind pod", "create first event", "delete pod"):
        assert actions[name] <= sent
    assert "Compact(revision)" in sent


async def test_generator_reports_every_lost_event(tmp_path: Path) -> None:
    numbers, lost = itertools.count(), list[object]()

    def passes(method: str, response: bytes) -> bool:
        if method == "Watch" and (events := WatchResponse.FromString(response).events) and next(numbers) == 0:
            lost.extend(events)
            return False
        return True

    with real_etcd.running(tmp_path) as etcd, recording_proxy(etcd.endpoint, passes) as (url, _):
        async with filled(MODEL, f"--endpoints={url}") as generator:
            await generator.send(Plan(1, 1))
            assert (await generator.outcome()).errors == {"an event is missing": len(lost)}


async def test_stalled_step_is_abandoned_and_does_not_fail_the_next_step(tmp_path: Path) -> None:
    responding = threading.Event()
    responding.set()
    with (
        real_etcd.running(tmp_path) as etcd,
        recording_proxy(etcd.endpoint, lambda method, _: method != "Txn" or responding.wait(120)) as (url, _),
    ):
        async with filled(MODEL, f"--endpoints={url}") as generator:
            responding.clear()
            await generator.send(Plan(1, 900, may_abandon=True))
            stalled = await generator.outcome()
            responding.set()
            assert stalled.errors["the step was abandoned, because the cluster fell behind"] == 1
            assert sum(stalled.errors.values()) > stalled.samples["writes"] > 0

            await generator.send(Plan(1, 1))
            assert (await generator.outcome()).errors == {}
