"""Tests the conversion of the runbook for the web console."""

import re

import pytest
from tools.console import runbook

from oarlock.cluster.problems import CATALOG


def test_table_is_rejected() -> None:
    with pytest.raises(ValueError, match="only paragraphs"):
        list(runbook.blocks("| a | b |\n"))


def test_console_has_every_section_that_a_problem_or_a_section_links_to() -> None:
    module = runbook.render()
    linked = {*(problem.alert.lower() for problem in CATALOG), *re.findall(r'"target": "#(.*?)"', module)}
    assert linked <= set(re.findall(r"^  (\w+): \{", module, re.MULTILINE))
