"""Rule 34 (mixed versions): the store encodes and applies released commands exactly as the releases do.

If the recording differs, do not record it again with the current sources. Members of different releases would diverge.
tests/integration/cluster/test_released_histories.py shows the first entry that has a different outcome.
"""

import contextlib
from collections import defaultdict
from pathlib import Path

import msgspec
import pytest
from tests.golden.kv.histories import SCHEDULES, History, run_history

from oarlock.kv.commands import decode_operation
from oarlock.machine import Status, decode_batch
from oarlock.raft.types import EntryKind

RECORDING = Path(__file__).parent / "kv" / "0.3.0.txt"
EXPECTED_STATUSES = {
    "Put": "OK CREATED PRECONDITION",
    "Delete": "OK NOT_FOUND PRECONDITION",
    "Compact": "OK FUTURE COMPACTED",
    "Txn": "OK LEASE_NOT_FOUND LEASE_EXISTS FORBIDDEN",
    "GrantLease": "CREATED LEASE_EXISTS",
    "RevokeLease": "OK LEASE_NOT_FOUND FORBIDDEN",
    "CheckpointLeases": "OK",
    "Enter": "OK CREATED HELD LEASE_NOT_FOUND LEASE_EXISTS FORBIDDEN",
    "Hold": "OK STALE_FENCE",
    "Fenced": "OK STALE_FENCE",
    "Leave": "OK HELD STALE_FENCE",
    "RangeTxn": "OK NOT_FOUND LEASE_NOT_FOUND FORBIDDEN FUTURE COMPACTED",
    "Begin": "OK",
}


@pytest.fixture(scope="module")
def histories() -> list[History]:
    return [run_history(seed) for seed in range(len(SCHEDULES))]


def test_commands_results_and_states_equal_the_recording(histories: list[History]) -> None:
    assert [line for history in histories for line in history.lines] == RECORDING.read_text().splitlines()


def test_every_command_succeeds_and_fails_in_the_histories(histories: list[History]) -> None:
    statuses = defaultdict(set)
    for history in histories:
        for entry, outcome in zip(history.log, history.outcomes, strict=True):
            commands = decode_batch(entry.data).commands if entry.kind == EntryKind.COMMANDS else ()
            for command, result in zip(commands, outcome.results, strict=True):
                if not command.key:  # Otherwise the result may be that of an earlier command.
                    with contextlib.suppress(msgspec.DecodeError):
                        statuses[type(decode_operation(command.payload)).__name__].add(Status(result.status).name)
    for name, expected in EXPECTED_STATUSES.items():
        assert statuses[name] >= set(expected.split()), name
