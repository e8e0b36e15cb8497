"""A pytest plugin that provides the manual of the previous release, whose examples must work with the current code."""

import runpy

import pytest
from tests.support import manual, releases
from tests.support.previous_manual.upgrade_steps import STEPS

# The manual, and the files that it tells its readers to use.
PATHS = ("README.md", "docs", "examples", "manifests", "charts/oarlock-cluster/examples", "node/packaging")
VERSION_FILE = "node/oarlock/version.py"


@pytest.fixture(scope="session")
def previous(tmp_path_factory: pytest.TempPathFactory) -> manual.Edition:
    """Returns the previous release's manual, with the upgrade steps applied."""
    root = tmp_path_factory.mktemp("previous-manual")
    releases.extract(releases.NEWEST, root, *PATHS, VERSION_FILE)
    version = runpy.run_path(str(root / VERSION_FILE))["__version__"]
    changelog = (manual.CURRENT.root / "CHANGELOG.md").read_text()
    for step in STEPS:
        step.apply(root, changelog[: changelog.index(f"\n## {version}\n")])
    return manual.Edition(root)


@pytest.fixture(params=["current", pytest.param("previous", marks=pytest.mark.slow)])
def edition(request: pytest.FixtureRequest) -> manual.Edition:
    """Runs a test with the current manual, and again with the previous release's manual."""
    return manual.CURRENT if request.param == "current" else request.getfixturevalue("previous")
