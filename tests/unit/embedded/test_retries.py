"""Tests the retry decisions of an embedded member against safety rule 8 (write outcomes)."""

from unittest.mock import Mock

import pytest

from oarlock import Error, MachineError, NotYet, Rejected
from oarlock.client import uuid7
from oarlock.embedded.retries import (
    FULL_PAUSE_SECONDS,
    LIFETIME_SECONDS,
    RESULT_BUDGET_BYTES,
    KeyBudget,
    KeySequence,
    WriteAttempts,
)
from oarlock.machine import idempotency

LOST = Error("lost", code="forward_broken", outcome="unknown", status=504)
NO_LEADER = Error("no leader", code="no_leader", retryable=True, status=503)
FULL = Error("full", code="idempotency_full", retryable=True, status=429)
EXPIRED = Error("expired", code="idempotency_expired", outcome="unknown", status=409)
TOO_LARGE = Rejected("too large", code="result_too_large")


def after(*errors: Error) -> WriteAttempts:
    attempts = WriteAttempts("key", automatic=True, now=0.0)
    for error in errors:
        assert attempts.record_failure(error)
    return attempts


def test_command_without_a_key_is_retried_only_if_it_was_not_applied() -> None:
    assert not after(TOO_LARGE, NO_LEADER).record_failure(LOST)


def test_key_is_kept_while_an_earlier_attempt_may_still_be_applied() -> None:
    assert (after(FULL).key, after(EXPIRED).key) == ("", "")
    attempts = after(LOST, FULL)
    assert not attempts.record_failure(EXPIRED)
    assert attempts.key == "key"


def test_unknown_outcome_is_not_hidden_by_a_later_error() -> None:
    assert after(NO_LEADER).final_error(NO_LEADER) is NO_LEADER
    error = after(LOST, NO_LEADER).final_error(NO_LEADER)
    assert (error.code, error.outcome, error.retryable) == ("no_leader", "unknown", False)


def test_stored_rejection_decides_earlier_attempts() -> None:
    attempts, rejection = after(LOST), Rejected("no")
    assert not attempts.record_failure(rejection)
    assert attempts.final_error(rejection) is rejection
    assert after(LOST, TOO_LARGE).key == ""


@pytest.mark.parametrize("error", [NotYet(), MachineError("too slow", code="command_timeout")])
def test_result_that_is_not_stored_does_not_decide_earlier_attempts(error: Error) -> None:
    attempts = after(LOST)
    assert not attempts.record_failure(error)
    assert attempts.final_error(error).outcome == "unknown"
    assert not isinstance(attempts.final_error(error), NotYet)


def test_unknown_outcome_is_not_retried_when_the_key_may_be_forgotten() -> None:
    assert not after(LOST).is_too_late(1.0)
    assert after(LOST).is_too_late(LIFETIME_SECONDS - 1)
    assert not after(NO_LEADER).is_too_late(2 * LIFETIME_SECONDS)


@pytest.mark.parametrize("code", ["removed", "corrupt", "outdated", "frozen", "copied", "member_failed"])
def test_error_of_a_disabled_member_is_not_retried(code: str) -> None:
    assert not after().record_failure(Error("disabled", code=code, retryable=True, status=503))


def test_automatic_keys_pause_while_their_results_exceed_the_budget() -> None:
    budget = KeyBudget()
    budget.record_result(RESULT_BUDGET_BYTES - 1, 10.0)
    assert budget.allows(0, 10.0)
    budget.record_result(1, 10.5)
    assert not budget.allows(0, LIFETIME_SECONDS)
    assert budget.allows(0, LIFETIME_SECONDS + 11)


def test_automatic_keys_pause_after_the_table_was_full() -> None:
    budget = KeyBudget()
    budget.table_full(0.0)
    assert (budget.allows(0, 1.0), budget.allows(0, FULL_PAUSE_SECONDS)) == (False, True)


def test_generated_keys_are_unique_and_have_a_recent_time() -> None:
    generate = Mock(wraps=uuid7)
    sequence = KeySequence(generate)
    keys = [sequence.next(0.0) for _ in range(600)]
    assert (len(set(keys)), generate.call_count) == (600, 3)
    assert all(map(idempotency.uuid7_ms, keys))
    assert sequence.next(1.0) not in keys
    assert generate.call_count == 4
