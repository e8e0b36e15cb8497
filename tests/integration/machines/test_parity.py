"""Runs the same calls through `LocalMember`, an embedded member and both clients, and against release 0.3.0."""

import asyncio
import contextlib
import json
import subprocess
import sys
from decimal import Decimal
from types import SimpleNamespace

import httpx
import pytest
from tests.integration.support import parity_machine, threaded_members
from tests.integration.support.machine_cluster import PATIENCE_SECONDS, MachineCluster, machine_option
from tests.integration.support.parity_machine import BERLIN, LAGOS, VALUES, Hook, Parity, Shift, all_results
from tests.support import releases
from tests.support.process_cluster import cluster

from oarlock import Rejected
from oarlock.client import AsyncClient, Client
from oarlock.cluster.versions import LATEST_VERSION
from oarlock.testing import LocalMember


@contextlib.contextmanager
def entered(manager):
    """Enters an asynchronous context manager. Yields its value, and a function that runs a coroutine on its loop."""
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        stack = contextlib.AsyncExitStack()
        try:
            yield runner.run(stack.enter_async_context(manager)), runner.run
        finally:
            runner.run(stack.aclose())


@contextlib.contextmanager
def served(root, python=(sys.executable,), cluster_version=LATEST_VERSION):
    with entered(cluster(root, "a", options=machine_option("parity_machine.py:Parity"), python=python)) as (made, run):
        run(MachineCluster(made).wait_for("cluster_version", cluster_version))
        run(MachineCluster(made).wait_for("class_version", 1))
        yield made.members["a"].client_url


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with served(tmp_path_factory.mktemp("served")) as address:
        yield address


@pytest.fixture(scope="module", params=["local", "embedded", "client", "async_client"])
def caller(request, url, tmp_path_factory):
    if request.param == "local":
        with LocalMember(Parity) as member:
            yield member
    elif request.param == "embedded":
        with threaded_members.cluster(tmp_path_factory.mktemp("embedded"), 1, machine=Parity) as (member,):
            yield member
    elif request.param == "client":
        with Client(url, timeout=PATIENCE_SECONDS) as client:
            yield client
    else:
        with entered(AsyncClient(url, timeout=PATIENCE_SECONDS)) as (client, run):
            yield SimpleNamespace(do=lambda *call: run(client.do(*call)), query=lambda *call: run(client.query(*call)))


@pytest.mark.parametrize("name", VALUES)
def test_a_value_arrives_and_returns_unchanged(caller, name):
    value = VALUES[name][1]
    for verb in ("do", "query"):
        arrived, returned = getattr(caller, verb)(getattr(Parity, f"{verb}_{name}"), value)
        assert arrived == repr(returned) == repr(value)  # Equality ignores time zones and `maxlen`.


def test_commands_queries_and_validators_round_alike(caller):
    amount = Decimal("0.125")
    assert caller.query(Parity.quote, amount) == Decimal("0.13")
    assert caller.do(Parity.charge, amount, amount) == Decimal("0.26")


def test_date_arithmetic_follows_the_time_zone(caller):
    assert caller.do(Parity.next_day, BERLIN) == "2026-03-29T09:00:00+02:00"
    assert caller.do(Parity.next_day, LAGOS) == "2026-03-29T09:00:00+01:00"


def test_a_decimal_argument_cannot_be_nan(caller):
    with pytest.raises(TypeError, match="cannot be NaN"):
        caller.query(Parity.quote, Decimal("NaN"))


def test_saving_a_received_model_keeps_its_hidden_fields_or_is_refused(caller):
    caller.do(Parity.save, Hook(secret="key", note="private"))
    hook = caller.query(Parity.hook)
    if isinstance(caller, (Client, SimpleNamespace)):
        for field, value in (("note", "private"), ("secret", "key")):
            with pytest.raises(TypeError, match=f"at `hook.{field}`"):
                caller.do(Parity.save, hook)
            setattr(hook, field, value)
    caller.do(Parity.save, hook)
    assert caller.query(Parity.revealed) == ("key", "private")


@pytest.mark.long
def test_a_cursor_travels_through_a_result_and_an_argument(caller):
    shifts = {1: Shift(BERLIN), 2: Shift(LAGOS), 3: Shift(BERLIN)}
    caller.do(Parity.plan, shifts)
    first = caller.query(Parity.planned)
    second = caller.query(Parity.planned, first.cursor)
    assert (repr(dict(first.items + second.items)), second.cursor) == (repr(shifts), None)
    with pytest.raises(Rejected, match="cursor is damaged"):
        caller.query(Parity.planned, first.cursor[1:])


def test_live_queries_waiting_commands_and_calls_by_name_carry_the_time_zone(url):
    with Client(url, timeout=PATIENCE_SECONDS) as client:
        with contextlib.closing(client.watch_query(Parity.query_zone, BERLIN)) as results:
            assert repr(next(results)) == repr((repr(BERLIN), BERLIN))
        assert client.waiting(1).do(Parity.next_day, BERLIN) == "2026-03-29T09:00:00+02:00"
        assert client.do("next_day", start=BERLIN) == "2026-03-29T09:00:00+02:00"


def test_an_unknown_time_zone_is_a_bad_request(url):
    with httpx.Client(timeout=PATIENCE_SECONDS, trust_env=False) as http:
        headers = {"Oarlock-Details": '{"zones": {"start": [["Mars/Olympus", 1]]}}'}
        response = http.post(f"{url}/v1/commands/next_day", json={"start": BERLIN.isoformat()}, headers=headers)
    assert (response.status_code, "Mars/Olympus" in response.text) == (400, True)


@pytest.mark.long
def test_the_results_are_the_same_if_the_client_or_the_member_runs_the_previous_release(url, tmp_path):
    released = releases.python(releases.NEWEST, tmp_path / "sources")

    def released_client(address):
        return json.loads(subprocess.check_output([*released, "-P", parity_machine.__file__, address]))

    with served(tmp_path, released, cluster_version=5) as released_url:
        expected = released_client(released_url)
        assert all_results(released_url) == expected
    assert released_client(url) == expected
