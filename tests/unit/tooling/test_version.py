"""The package, the charts, the default images and the manual's examples name the same version."""

import re
from pathlib import Path

import yaml

from oarlock import __version__

ROOT = Path(__file__).resolve().parents[3]
FILES_WITH_IMAGES = (
    "README.md",
    "docs/**/*.md",
    "examples/compose/*.yaml",
    "manifests/*.yaml",
    "operator/**/*.py",
    "tools/**/*.py",
    "tests/e2e/**/*.py",
)


def test_charts_have_the_version_of_the_program():
    example = yaml.safe_load((ROOT / "charts/oarlock-cluster/examples/production.yaml").read_text())
    assert example["image"]["tag"] == __version__
    charts = [yaml.safe_load(path.read_text()) for path in ROOT.glob("charts/*/Chart.yaml")]
    assert {chart[field] for chart in charts for field in ("version", "appVersion")} == {__version__}


def test_image_tags_are_the_version_of_the_program():
    tags = {
        (str(path.relative_to(ROOT)), tag)
        for pattern in FILES_WITH_IMAGES
        for path in ROOT.glob(pattern)
        for tag in re.findall(r"(?:oarlock/(?:node|operator|\$target):|dist/oarlock-)(\d+\.\d+\.\d+)", path.read_text())
    }
    assert ("docs/install.md", __version__) in tags
    assert [(name, tag) for name, tag in sorted(tags) if tag != __version__] == []
