"""Each benchmark has a place for its tables, and the README repeats only current results."""

import pytest
from benchmarks.large_store import publishing
from benchmarks.report import page
from tests.support import manual

MARKERS = (page.COMPARISON, "kubernetes-load", "bench", "loads", "noisy-clients", "machines", "large-store")


@pytest.mark.parametrize("marker", [*MARKERS, page.PYTHON_CLIENT, "reactions", "archive-log", "archive-large"])
def test_benchmark_has_a_place_for_its_tables(marker: str) -> None:
    assert "|---|" in page.read_table(marker)


def test_new_table_of_a_large_store_keeps_the_caption_of_the_published_tables() -> None:
    published, group = page.read_table("large-store"), f"{page.caption()}\n\n**New table**\n\n| a |"
    assert publishing.merge(published, group) == f"{group}\n\n{published}"


def test_headline_figures_of_the_readme_are_the_published_results() -> None:
    section = manual.sections((manual.DOCS.parent / "README.md").read_text())["Performance"]
    headlines = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")][1:]
    published = [line for marker in MARKERS for line in page.read_table(marker).splitlines()]
    assert headlines
    for workload, ours, theirs, _ in headlines:
        rows = [row for row in published if row.startswith(f"| {workload} | {ours} ") and f"| {theirs} " in row]
        assert rows, f"README.md has old figures for {workload!r}; copy them from the generated tables"


def test_python_headline_of_the_readme_is_the_published_result() -> None:
    (row,) = (line for line in page.read_table(page.PYTHON_CLIENT).splitlines() if "| Gets, 64 tasks |" in line)
    ours, _, _, theirs = (cell.partition("/s")[0] for cell in row.split(" | ")[1:5])
    readme = " ".join((manual.DOCS.parent / "README.md").read_text().split())
    assert f"makes {ours} gets per second, whereas aetcd makes {theirs} on etcd." in readme


def test_partial_failure_in_the_readme_is_the_published_result() -> None:
    rows = [line.strip("| ").split(" | ") for line in page.read_table("partial-failures").splitlines()]
    failed = {row[2]: row[3:5] for row in rows if row[:2] == ["Hung disk", "leader"]}
    puts, reads = failed["Oarlock"]
    theirs = " and ".join(cell.split()[0] for cell in next(cells for name, cells in failed.items() if "etcd" in name))
    readme = " ".join((manual.DOCS.parent / "README.md").read_text().split())
    assert f"Oarlock failed {puts} puts and {reads} reads, whereas etcd failed {theirs}." in readme
