"""docs/reference/metrics.md is generated from the declared metrics."""

import pytest
from tools.generators.metrics import page

from oarlock.base.metric_declarations import Metric, Section


def test_page_has_a_table_row_for_each_metric() -> None:
    text = page([(Section.HTTP, Metric("oarlock_a_seconds", "histogram", "Duration.", labels=("route",)))])
    assert "| `oarlock_a_seconds` | Duration. | seconds | histogram | `route` |\n\n## Peer connections" in text


@pytest.mark.parametrize(("name", "message"), [("oarlock_a_total", "needs `unit`"), ("oarlock_a_bytes", "with _total")])
def test_an_invalid_declaration_is_rejected(name: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        page([(Section.HTTP, Metric(name, "counter", "Events."))])
