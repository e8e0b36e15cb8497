"""Tests the conversion of the runbook for the web console."""

from __future__ import annotations

import re

import pytest
from tools.console import runbook

from oarlock.api.overview.problems import RUNBOOK_SECTIONS


def test_table_is_rejected() -> None:
    with pytest.raises(ValueError, match="only paragraphs"):
        list(runbook.blocks("| a | b |\n"))


def test_console_has_every_section_that_a_problem_or_a_section_links_to() -> None:
    module = runbook.render()
    linked = {*map(str.lower, RUNBOOK_SECTIONS.values()), *re.findall(r'"target": "#(.*?)"', module)}
    assert linked <= set(re.findall(r"^  (\w+): \{", module, re.MULTILINE))
