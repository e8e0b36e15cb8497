"""Every exported metric has a description in docs/reference/metrics.md, and every described metric is exported."""

from __future__ import annotations

import pytest
from tools.metrics import Exported, Row, page

FOUND = {"oarlock_a_seconds": Exported("histogram", ("route",))}
DESCRIBED = {"Topic": {"oarlock_a_seconds": Row("Duration.")}}


def test_page_has_a_table_row_for_each_metric() -> None:
    assert "| `oarlock_a_seconds` | Duration. | seconds | histogram | `route` |\n" in page(FOUND, DESCRIBED)


def test_a_metric_without_a_description_is_found() -> None:
    with pytest.raises(ValueError, match=r"have no description .* oarlock_b$"):
        page({**FOUND, "oarlock_b": Exported("gauge", ())}, DESCRIBED)


def test_a_description_without_its_metric_is_found() -> None:
    with pytest.raises(ValueError, match="not exported: oarlock_a_seconds"):
        page({}, DESCRIBED)
