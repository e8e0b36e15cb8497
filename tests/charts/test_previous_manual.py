"""The current charts accept the values and the `helm` commands in the previous release's manual."""

from itertools import pairwise
from pathlib import Path

import pytest
from tests.charts.rendering import ROOT, template
from tests.support.manual import Edition
from tests.support.previous_manual import kubernetes_examples
from tests.support.previous_manual.shell_commands import commands

pytestmark = pytest.mark.slow


def test_every_block_of_values_is_accepted(previous: Edition, tmp_path: Path) -> None:
    found = list(kubernetes_examples.values(previous))
    assert {block.section for _, block in found} == kubernetes_examples.CHART_BY_SECTION.keys()
    for chart, block in found:
        (tmp_path / "values.yaml").write_text(block.text)
        template(ROOT / "charts" / chart, "--values", tmp_path / "values.yaml")


def test_every_installation_and_upgrade_is_rendered(previous: Edition) -> None:
    """The release's example for production stands for every file of values."""
    example, rendered = previous.root / "charts/oarlock-cluster/examples/production.yaml", 0
    for _, words in commands(previous):
        match words:
            case ["helm", "install" | "upgrade", release, chart, *options] if "oarlock" in chart:
                flags = [f"--set={value}" for name, value in pairwise(options) if name == "--set"]
                template(ROOT / chart, *flags, *[f"--values={example}"] * ("-f" in options), release=release)
                rendered += 1
    assert rendered > 5
