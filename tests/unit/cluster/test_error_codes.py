"""The table of error codes and the sources agree, so the generated reference is complete."""

import ast
from pathlib import Path

import pytest

import oarlock
from oarlock.api.http.errors import to_problem
from oarlock.cluster.error_codes import ADMIN_ERRORS, CLIENT_ERRORS
from oarlock.peers.messages import ForwardResult
from oarlock.runtime.errors import Disabled, disk_error, no_leader, out_of_space, overloaded, stopping, unknown_outcome
from oarlock.runtime.replica.forwarding import ERROR, from_wire, to_wire
from oarlock.service.errors import STATUS_ERRORS

ROWS = (*CLIENT_ERRORS, *ADMIN_ERRORS)
CODE_ARGUMENT = {
    **dict.fromkeys(("ApiError", "BodyRejected", "RequestError", "ServiceError", "AdminConflict", "__init__"), 0),
    **dict.fromkeys(("unknown_outcome", "ConfigurationRefused"), 0),
    **dict.fromkeys(("bad_request", "invalid_argument"), 1),
}


def codes_in_sources() -> set[str]:
    package = Path(oarlock.__file__).parent
    found = set()
    for path in (file for name in ("api", "service", "runtime", "raft") for file in (package / name).rglob("*.py")):
        for call in ast.walk(ast.parse(path.read_text())):
            if not isinstance(call, ast.Call):
                continue
            name = getattr(call.func, "id", None) or getattr(call.func, "attr", None)
            position = CODE_ARGUMENT.get(name, 99)
            if position < len(call.args) and len(call.args) > 1:
                argument = call.args[position]
                choices = (argument.body, argument.orelse) if isinstance(argument, ast.IfExp) else (argument,)
                found |= {one.value for one in choices if isinstance(one, ast.Constant)}
    return found


@pytest.mark.slow
def test_the_table_has_exactly_the_codes_that_members_return() -> None:
    computed = {code for code, _, _ in STATUS_ERRORS.values()} | {disk_error("", OSError()).code, "rejected"}
    computed |= {Disabled(state, "").rejection.code for state in ("Corrupt", "Outdated", "Frozen", "Copied")}
    computed |= {"not_yet", "unique_violation", "too_many_timers", "command_timeout"}  # These are results of commands.
    computed |= {"invalid_page"}  # `Index.page` raises it as a rejection.
    assert codes_in_sources() | computed == {row.code for row in ROWS}
    assert len({(row.code, row.variant) for row in ROWS}) == len(ROWS)


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (no_leader(), 503),
        (overloaded(""), 429),
        (out_of_space(), 507),
        (stopping(), 503),
        (unknown_outcome("stopping", ""), 504),
    ],
)
def test_a_forwarded_error_keeps_its_status(error, status) -> None:
    """Members of earlier releases respond with the status in the message."""
    assert to_wire(error).status == to_problem(from_wire(to_wire(error))).status == status


@pytest.mark.parametrize(("sent", "status"), [(504, 504), (429, 503)])
def test_unknown_error_code_from_a_newer_leader_is_passed_through(sent, status) -> None:
    problem = to_problem(from_wire(ForwardResult(ERROR, sent, code="new_code", outcome="unknown", why="a reason")))
    assert (problem.status, problem.code, problem.outcome, problem.detail) == (
        status,
        "new_code",
        "unknown",
        "a reason",
    )
