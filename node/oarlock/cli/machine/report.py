"""Defines the result of `oarlock machine check`, and formats it as text. Its fields are the command's JSON output."""

from dataclasses import dataclass, field
from typing import Literal

from oarlock.base.stdio import printable
from oarlock.cli.safe_text import table
from oarlock.wire.machine_summary import describe_restriction


@dataclass(frozen=True)
class Problem:
    code: Literal["incompatible", "activation_failed", "unreadable_rows", "index_mismatch"]
    detail: str
    table: str | None = None
    traceback: str | None = None


@dataclass(frozen=True)
class TableRows:
    name: str
    rows_before: int
    rows_after: int


@dataclass
class Report:
    """`activation_seconds` is None if no activation was attempted."""

    machine: str
    backup_version: int
    class_version: int
    problems: list[Problem] = field(default_factory=list)
    restricted_tables: list[str] = field(default_factory=list)
    tables: list[TableRows] = field(default_factory=list)
    activation_seconds: float | None = None


def format_report(report: Report) -> str:
    lines = []
    if report.tables:
        rows = [(rows.name, rows.rows_before, rows.rows_after) for rows in report.tables]
        lines += [*table([("TABLE", "ROWS BEFORE", "ROWS AFTER"), *rows]).split("\n"), ""]
    if report.activation_seconds is not None:
        lines.append(f"The activation ran for {report.activation_seconds:.1f} s. Commands wait during an activation.")
    if report.restricted_tables:
        lines.append(f"warning: {describe_restriction(report.restricted_tables)}")
    for problem in report.problems:
        lines.append(f"{problem.code}: {problem.detail}")
        lines += [f"  {line}" for line in (problem.traceback or "").splitlines()]
    if not report.problems:
        lines.append("The check ran no commands, queries or timers. Test them with oarlock.testing.")
    lines.append(
        f"Version {report.class_version} of {report.machine} {'failed' if report.problems else 'passed'} the check"
        f" against a backup of version {report.backup_version}."
    )
    return "\n".join(map(printable, lines))
