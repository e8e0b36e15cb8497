"""docs/metrics.md is complete: a metric that is on one side alone is an error. `make check` compares the page."""

from __future__ import annotations

import pytest
from tools.metrics import Exported, Row, page

FOUND = {"oarlock_a_seconds": Exported("histogram", ("route",))}
ASKED = {"Topic": {"oarlock_a_seconds": Row("How long?")}}


def test_a_metric_has_its_row() -> None:
    assert "| `oarlock_a_seconds` | How long? | seconds | histogram | `route` |\n" in page(FOUND, ASKED)


def test_a_metric_without_a_question_is_found() -> None:
    with pytest.raises(ValueError, match=r"which question .* oarlock_b$"):
        page({**FOUND, "oarlock_b": Exported("gauge", ())}, ASKED)


def test_a_question_without_its_metric_is_found() -> None:
    with pytest.raises(ValueError, match="nobody exports these: oarlock_a_seconds"):
        page({}, ASKED)
