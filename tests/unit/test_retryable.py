"""An error whose text asks the caller to retry or to wait has `retryable` set.

The check reads the sources, because many of these errors need a race or a full disk to occur.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

import oarlock
from oarlock.embedded import cluster_admin
from oarlock.errors import CallError, Error
from oarlock.peers import asgi, handshake
from oarlock.peers.client import HandshakeRejected
from oarlock.raft.types import Member
from oarlock.runtime.admin import cluster_operations
from oarlock.runtime.errors import RequestError
from oarlock.service.errors import STATUS_ERRORS

ASKS_FOR_RETRY = re.compile(
    r"\b(try|ask|send (it|the \w+)) again|\bretry\b|\bshortly\b|in a moment|\bwait (for|until)\b|slow down",
    re.IGNORECASE,
)
DEFAULTS = {
    **dict.fromkeys(("RequestError", "AdminConflict", "no_leader", "overloaded"), True),
    **dict.fromkeys(("ApiError", "BodyRejected", "Error", "Held", "Lost", "Conflict", "Compacted"), False),
    **dict.fromkeys(
        ("CommandError", "CallError", "WrongEndpoint", "bad_request", "too_large", "unknown_outcome"), False
    ),
    **dict.fromkeys(("ServiceError", "invalid_argument"), False),
}
"""The classes and functions that make errors, with the value that `retryable` has unless the call sets it."""
NEEDS_A_CHANGE = re.compile(r"with another Idempotency-Key|before you retry|\bretry (without|with)\b")
"""These texts ask for a different request, or for a check first. The same request must not simply be sent again."""


def text_of(node: ast.AST, assignments: list[ast.Assign | ast.AnnAssign], line: int) -> str:
    """Joins the strings in an expression, including those of the latest assignments to the names in it."""
    parts = []
    for part in ast.walk(node):
        if isinstance(part, ast.Constant) and isinstance(part.value, str):
            parts.append(part.value)
        elif isinstance(part, ast.Name):
            earlier = [one for one in assignments if one.lineno < line and target_of(one) == part.id and one.value]
            if latest := max(earlier, key=lambda one: one.lineno, default=None):
                parts.append(text_of(latest.value, assignments, latest.lineno))
    return " ".join(parts)


def target_of(assignment: ast.Assign | ast.AnnAssign) -> str:
    return getattr(assignment.targets[0] if isinstance(assignment, ast.Assign) else assignment.target, "id", "")


def can_be_retryable(call: ast.Call) -> bool:
    for keyword in call.keywords:
        if keyword.arg == "retryable":
            return not isinstance(keyword.value, ast.Constant) or keyword.value.value is True
        if keyword.arg == "problem":
            return True
    return DEFAULTS[call.func.id]


def retry_advice(source: str) -> Iterator[tuple[int, bool]]:
    """Yields the line and the flag of each error in the source whose text asks for a retry."""
    module = ast.parse(source)
    kinds = (ast.Assign, ast.AnnAssign)
    constants = [one for one in module.body if isinstance(one, kinds)]
    for function in ast.walk(module):
        if not isinstance(function, (ast.FunctionDef, ast.AsyncFunctionDef)):
            continue
        assignments = constants + [one for one in ast.walk(function) if isinstance(one, kinds)]
        for call in ast.walk(function):
            if isinstance(call, ast.Call) and getattr(call.func, "id", "") in DEFAULTS:
                text = " ".join(text_of(argument, assignments, call.lineno) for argument in call.args)
                if ASKS_FOR_RETRY.search(text) and not NEEDS_A_CHANGE.search(text):
                    yield call.lineno, can_be_retryable(call)


@pytest.mark.slow
def test_every_error_that_asks_for_a_retry_is_retryable() -> None:
    found = {
        f"{path}:{line}": retryable
        for path in Path(oarlock.__file__).parent.rglob("*.py")
        for line, retryable in retry_advice(path.read_text())
    }
    assert len(found) > 20, "the check no longer recognizes how errors are made"
    assert [where for where, retryable in found.items() if not retryable] == []


@pytest.mark.parametrize(
    ("body", "flags"),
    [
        ('raise ApiError("busy", "try again")', [False]),
        ('raise ApiError("busy", "try again", retryable=True)', [True]),
        ('why = f"{it} is busy: try again shortly"\n raise RequestError("busy", why, retryable=False)', [False]),
        ('raise RequestError("busy", BUSY)', [True]),
        ('why = BUSY\n why = "it is gone"\n raise Error(why)', []),
    ],
)
def test_source_check_extracts_the_retryable_flag_of_retry_advice(body: str, flags: list[bool]) -> None:
    source = f'BUSY = "wait until it is done"\ndef f():\n {body}'
    assert [flag for _, flag in retry_advice(source)] == flags


def test_errors_from_tables_that_ask_for_a_retry_are_retryable() -> None:
    errors = [(text, retryable) for _, retryable, text in STATUS_ERRORS.values()]
    errors += [(text, handshake.STATUS[verdict] == 503) for verdict, text in asgi._REJECTION_MESSAGES.items()]
    flags = [retryable for text, retryable in errors if ASKS_FOR_RETRY.search(text)]
    assert len(flags) > 4
    assert all(flags)


@pytest.mark.parametrize(("status", "code", "retryable"), [(503, "not_ready", True), (409, "wrong_cluster", False)])
async def test_member_refused_is_retryable_if_the_new_members_error_is(status: int, code: str, retryable: bool) -> None:
    async def dial(_: Member) -> None:
        raise HandshakeRejected(status, code, "why", None)

    with pytest.raises(RequestError) as caught:
        await cluster_operations._dial(SimpleNamespace(dial=dial), "leader", None, Member("m", "http://m:2380", ""))
    assert (caught.value.code, caught.value.retryable) == ("member_refused", retryable)


@pytest.mark.parametrize(
    ("error", "retryable"),
    [
        (CallError("", problem={"code": "overloaded", "retryable": True}), True),
        (CallError("", problem={"code": "tombstoned", "retryable": False}), False),
        (CallError("", reason="no_leader"), True),
        (CallError("", reason="unauthorized"), False),
    ],
)
async def test_embedded_membership_change_preserves_the_retryable_flag(error: CallError, retryable: bool) -> None:
    def fail(_: object) -> None:
        raise error

    transport = SimpleNamespace(client=SimpleNamespace(tls_context=None))
    node = SimpleNamespace(settings=SimpleNamespace(token="token"), transport=transport)
    with pytest.raises(Error) as caught:
        await cluster_admin.run_admin_call(["http://127.0.0.1:1"], node, fail)
    assert caught.value.retryable is retryable
