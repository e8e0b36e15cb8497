"""Plain `make test` passes `--quick`, which runs a few fixed seeds and leaves out the tests marked `whole_tier`."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="run a few fixed seeds, without rotating seeds or floors")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "whole_tier: left out by --quick")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--quick"):
        others = [item for item in items if item.get_closest_marker("whole_tier")]
        config.hook.pytest_deselected(items=others)
        items[:] = [item for item in items if item not in others]
