"""Tests that no error makes etcd's Go client repeat a write that may have been applied."""

import pytest

from oarlock.api.etcd.errors import OUTCOME_TRAILER, to_status, to_stream_status
from oarlock.api.rpc import Code
from oarlock.cluster.error_codes import ADMIN_ERRORS, CLIENT_ERRORS
from oarlock.runtime.errors import RequestError, no_leader, overloaded
from oarlock.service.deadlines import DeadlineExceeded

CODES = sorted({row.code for row in (*CLIENT_ERRORS, *ADMIN_ERRORS)} | {"from_a_newer_version"})
UNKNOWN_OUTCOME = (Code.UNAVAILABLE, "etcdserver: request timed out", ((OUTCOME_TRAILER, b"unknown"),))


def test_every_error_with_an_unknown_outcome_is_unavailable() -> None:
    statuses = [to_status(RequestError(code, "", outcome="unknown"), writes=True) for code in CODES]
    statuses += [to_status(RequestError(code, ""), writes=True, took_effect=True) for code in CODES]
    statuses.append(to_status(DeadlineExceeded(5), writes=True))
    assert {(status.code, status.message, status.trailers) for status in statuses} == {UNKNOWN_OUTCOME}


def test_no_error_is_reported_as_canceled_or_deadline_exceeded() -> None:
    errors = [*(RequestError(code, "") for code in CODES), DeadlineExceeded(5), ValueError()]
    assert not {to_status(error).code for error in errors} & {Code.CANCELED, Code.DEADLINE_EXCEEDED, Code.OK}


@pytest.mark.parametrize("error", [no_leader(), overloaded("busy"), RequestError("rights_changed", "")])
def test_stream_ends_with_a_status_after_which_the_go_client_resumes_it(error: RequestError) -> None:
    status = to_stream_status(error, requires_leader=False)
    assert status.code is Code.UNAVAILABLE
    assert status.message != "etcdserver: no leader"
