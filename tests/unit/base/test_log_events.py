"""The manual lists exactly the events that members and the operator log."""

import re
from pathlib import Path

from tests.support import manual

ROOT = Path(__file__).parents[3]
CALL = re.compile(r'(?:\blog|get_logger\(\))\.(\w+)[(,]\s*"([^"]*)"')


def test_every_log_event_is_in_the_manual() -> None:
    sources = [*(ROOT / "node").rglob("*.py"), *(ROOT / "operator").rglob("*.py")]
    sources = [path for path in sources if path.parent.name != "client"]  # it logs sentences in the user's program
    logged = {event for path in sources for level, event in CALL.findall(path.read_text()) if level != "debug"}
    assert len(logged) > 40
    assert set(re.findall(r"`([a-z]+(?:_[a-z]+)+|fatal)`", manual.page("reference/log-events.md"))) == logged
