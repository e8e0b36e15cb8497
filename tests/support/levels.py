"""A pytest plugin that selects the tests of a run by level.

    level   tests                               is the default for
    quick   those not marked `slow` or `long`   `pytest` without paths, which uses `testpaths` in pyproject.toml
    ci      also those marked `slow`            `pytest DIRECTORY` and `pytest FILE`
    long    all                                 `pytest FILE::TEST`

The marker `ci_cases("a", "b")` marks every other case of a parametrized test as `long`. The selection depends only on
the markers and the command line, and never on the history, the date or an earlier result.
"""

import pytest

OMITTED_MARKERS = {"quick": ("slow", "long"), "ci": ("long",), "long": ()}
MARKERS = (
    "slow: runs in CI, but not in plain `make test`",
    "long: runs only in `make test-long`",
    "ci_cases(*ids): CI runs only the cases with these IDs, and the other cases are `long`",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--level",
        choices=list(OMITTED_MARKERS),
        help="quick omits slow and long tests, ci omits long tests, and long omits nothing "
        "(default: quick without paths, ci for directories and files, long for test IDs)",
    )
    parser.addoption("--without-quick", action="store_true", help="omit the tests that plain `make test` runs")


def pytest_configure(config: pytest.Config) -> None:
    for marker in MARKERS:
        config.addinivalue_line("markers", marker)


def level(config: pytest.Config) -> str:
    if given := config.getoption("--level"):
        return str(given)
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS:
        return "quick"
    return "long" if all("::" in argument for argument in config.args) else "ci"


def pytest_report_header(config: pytest.Config) -> str:
    return f"level: {level(config)} (set with --level={'|'.join(OMITTED_MARKERS)})"


@pytest.hookimpl(tryfirst=True)  # The option `-m long` must see the markers that this hook adds.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    missing = mark_other_cases_long(items)
    if missing and not any("[" in argument for argument in config.args):
        raise pytest.UsageError(f"ci_cases names cases that do not exist: {', '.join(sorted(missing))}")
    omitted = {item for item in items if not is_at(level(config), item)}
    if config.getoption("--without-quick"):
        quick_paths = {config.rootpath / path for path in config.getini("testpaths")}
        omitted |= {item for item in items if is_at("quick", item) and quick_paths & {item.path, *item.path.parents}}
    config.hook.pytest_deselected(items=[item for item in items if item in omitted])
    items[:] = [item for item in items if item not in omitted]


def is_at(level: str, item: pytest.Item) -> bool:
    return not any(map(item.get_closest_marker, OMITTED_MARKERS[level]))


def mark_other_cases_long(items: list[pytest.Item]) -> set[str]:
    """Applies the marker `ci_cases`, and returns the cases that it names but that were not collected."""
    named: set[str] = set()
    for item in items:
        if marker := item.get_closest_marker("ci_cases"):
            cases = {f"{item.nodeid.partition('[')[0]}[{case}]" for case in marker.args}
            named |= cases
            if item.nodeid not in cases:
                item.add_marker(pytest.mark.long)
    return named - {item.nodeid for item in items}
