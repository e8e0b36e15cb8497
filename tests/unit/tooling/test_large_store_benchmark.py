"""The large-store benchmark reports missed targets, and derives no figure from a phase that failed."""

from benchmarks.large_store.publishing import merge
from benchmarks.large_store.results import CALIBRATION, large_table
from benchmarks.large_store.usage import longest_iteration
from benchmarks.report.page import MEASURED


def run(serving_seconds, **phases):
    memory = {"anonymous_bytes": 1e8}
    return {
        "fill": {**memory, "bytes": 9e9},
        "overwrite": {**memory, "bytes": 1e9, "history_bytes": 1e9, "steady_disk_bytes": 16.4e9, "written_bytes": 7e9},
        "restart 1": {"serving_seconds": serving_seconds, "anonymous_bytes": 5e8},
        "defragment": memory,
        **phases,
    }


def test_rows_are_compared_with_their_targets():
    table = large_table({"oarlock": run(2), "etcd": run(10)}, targets=True)
    assert "to serving, median | 2.00 s | 10.00 s | ≤ 3.00 s |" in table
    assert "steady state | 1.64 | 1.64 | ≤ 1.65 |" in table
    assert "overwriting | 7.00 | 7.00 | ≤ 6.00 MISSED |" in table
    assert "running | 100 MB | 100 MB | ≤ 400 MB |" in table
    assert "restarting | 500 MB | 500 MB | ≤ 400 MB MISSED |" in table
    assert "incomplete" not in table


def test_failed_phase_leaves_the_peaks_empty():
    table = large_table({"oarlock": run(2, delete={})}, targets=False)
    assert "Oarlock (incomplete run)" in table
    assert "running |  |" in table


def test_longest_iteration_ignores_earlier_phases_and_a_partial_line(tmp_path):
    file = tmp_path / "iterations"
    file.write_text("1 9 9\n5 0.5 0.1\n6 0.3 0.2\n7 8")
    assert longest_iteration(file, 4) == {"loop_wall_seconds": 0.5, "loop_cpu_seconds": 0.2}


def group(host, *sizes):
    tables = [f"**{title}**\n\n| {title} on {host} |" for title in (*sizes, CALIBRATION)]
    return "\n\n".join([f"{MEASURED} on {host}:\n\n* Host: {host}.", *tables])


def test_run_on_a_new_host_keeps_the_other_sizes_with_their_environment():
    merged = merge(group("old", "3 GB", "10 GB"), group("new", "3 GB"))
    assert merged == f"{group('new', '3 GB')}\n\n{group('old', '10 GB')}"
    assert merge(merged, group("new", "3 GB")) == merged
    assert merge(merged, group("new", "3 GB", "10 GB")) == group("new", "3 GB", "10 GB")
