"""Defines the error body that all ports use, which follows RFC 9457 problem details (`application/problem+json`)."""

from enum import StrEnum

from pydantic import BaseModel, ConfigDict


class Outcome(StrEnum):
    """Whether a failed write may still take effect.

    `not_applied` guarantees that the write never takes effect (safety rule 8, write outcomes).
    """

    NOT_APPLIED = "not_applied"
    UNKNOWN = "unknown"


class Problem(BaseModel):
    model_config = ConfigDict(extra="allow", frozen=True)

    type: str = "about:blank"
    title: str
    status: int
    detail: str  # A human-readable explanation that says what to do.
    code: str  # A stable error code in snake_case.
    retryable: bool
    outcome: Outcome = Outcome.NOT_APPLIED
