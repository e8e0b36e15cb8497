"""Reads the throttled time from the files of both cgroup versions."""

from pathlib import Path

import pytest

from oarlock.base.system import throttled_seconds

V1, V2 = "nr_throttled 4\nthrottled_time 2500000000\n", "usage_usec 9\nthrottled_usec 2500000\n"


@pytest.mark.parametrize(
    ("cgroups", "files", "expected"),
    [
        ("0::/", {".": V2}, 2.5),
        ("0::/a/b", {"a/b": V2, "a": "throttled_usec 1"}, 2.5),
        ("0::/a/b", {"a/b": "usage_usec 9", "a": V2}, 2.5),
        ("3:cpuset:/x\n2:cpu,cpuacct:/a\n0::/", {"cpu/a": V1, "cpu": "throttled_time 0"}, 2.5),
        ("2:cpu,cpuacct:/kubepods/hidden", {"cpu": V1}, 2.5),
        ("0::/", {".": "usage_usec 9"}, None),
        ("0::/", {".": "throttled_usec many"}, None),
        ("nonsense", {}, None),
    ],
)
def test_nearest_cgroup_with_a_cpu_controller_is_read(tmp_path: Path, cgroups, files, expected) -> None:
    assert throttled_seconds(tmp_path) is None
    stats = {f"sys/fs/cgroup/{group}/cpu.stat": text for group, text in files.items()}
    for name, text in {"proc/self/cgroup": cgroups, **stats}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert throttled_seconds(tmp_path) == expected


@pytest.mark.parametrize(("local", "expected"), [("throttled_usec 9000000\n", 9), ("", 2.5)])
def test_stops_that_the_limit_of_the_pod_causes_are_included(tmp_path: Path, local, expected) -> None:
    for name, text in {"proc/self/cgroup": "0::/", "sys/fs/cgroup/cpu.stat": V2}.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "sys/fs/cgroup/cpu.stat.local").write_text(local)
    assert throttled_seconds(tmp_path) == expected
