"""Tests the text that `oarlock top` shows."""

import json

from tests.support.overview_observations import DOWN, NOW_MS, observe, overview

from oarlock.cli.top.layout import Line, overview_lines, sparkline
from oarlock.cli.top.screen import fit_to_screen
from oarlock.wire.overview_models import OverviewEvent, OverviewResponse, OverviewSample


def test_verdict_members_and_problems_are_shown_in_this_order() -> None:
    lines = overview_lines(overview(observe(c=DOWN)), charts=True)
    assert lines[0] == Line("Degraded: c is unreachable; tolerates no failures", "warning")
    assert [(line.text.split(), line.style) for line in lines[4:7:2]] == [
        (["a", "leader", "Participating", "0.8.0", "2", "0", "0", "5.0", "GiB", "-", "0", "s"], ""),
        (["c", "-", "Unreachable", "-", "-", "1000", "-", "-", "-", "-"], "warning"),
    ]
    assert lines[9] == Line("warning: c is unreachable", "warning")
    assert lines[10].text.endswith("See docs/runbook.md#oarlockmemberdown")


def test_markup_and_control_characters_in_any_text_stay_text() -> None:
    name = "[red]x[/red]\x1b[2J\x9b\n\u202e"
    event = OverviewEvent(time_ms=NOW_MS, kind="started", text="c started")
    encoded = overview(observe(c=DOWN)).model_copy(update={"events": [event]}).model_dump_json()
    for text in ('"c"', '"test+1"', '"0.8.0"', '"Unreachable"', '"c is unreachable"', '"c started"', '"leader",'):
        encoded = encoded.replace(text, json.dumps(name) + "," * text.endswith(","))
    shown = [line.text for line in overview_lines(OverviewResponse.model_validate_json(encoded), charts=True)]
    assert all(line.isprintable() for line in shown)
    assert sum(r"[red]x[/red]\x1b[2J" in line for line in shown) == 6


def test_sparkline_scales_to_the_largest_value_and_leaves_gaps() -> None:
    assert sparkline([0, None, 4, 7]) == "▁ ▅█"
    assert sparkline([0, 0]) == "▁▁"


def test_small_terminal_wraps_long_lines_and_drops_the_last_lines() -> None:
    lines = [Line("No leader for 12 s", "critical"), Line(""), Line("last")]
    assert fit_to_screen(lines, 10, 3) == [Line("No leader", "critical"), Line("  for 12 s", "critical"), Line("")]


def test_narrow_terminal_omits_columns_and_old_samples_instead_of_wrapping_them() -> None:
    sample = OverviewSample(time_ms=NOW_MS, writes_per_second=1, commit_latency_ms=1, commit_lag=1, apply_lag=1)
    healthy = overview(observe()).model_copy(update={"samples": [sample] * 100})
    headings = {}
    for width in (99, 79, 39):
        lines = overview_lines(healthy, charts=True, width=width)[3:]
        assert fit_to_screen(lines, width, 100) == lines
        headings[width] = " ".join(lines[0].text.split())
    assert headings == {
        99: "MEMBER ROLE STATE VERSION TERM COMMIT LAG APPLY LAG DISK FREE CERT AGE",
        79: "MEMBER ROLE STATE TERM COMMIT LAG APPLY LAG DISK FREE AGE",
        39: "MEMBER ROLE STATE AGE",
    }
