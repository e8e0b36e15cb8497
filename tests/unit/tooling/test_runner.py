"""The runner never calls a run good that was not: every way to miss a tier is a failure, or is said."""

import os
import pathlib
import sys
import threading
import time

import pytest
from tools.ci import run, tiers
from tools.ci.host_capabilities import CannotRun
from tools.ci.run import Result
from tools.ci.tiers import NotPrepared, Tier

pytestmark = pytest.mark.slow  # One test runs at the lowest priority, and takes minutes on a busy host.


@pytest.fixture(autouse=True)
def logs(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    monkeypatch.setattr(run, "LOGS", tmp_path)
    monkeypatch.setattr(tiers, "LOGS", tmp_path)
    return tmp_path


def tier(*command: str, preparations=(), **others) -> Tier:
    return Tier("t", 1, (), preparations=preparations, command=lambda _: list(command), **others)


def pytest_of(path: pathlib.Path, text: str, name: str = "t", **others) -> Tier:
    file = path / f"test_{name}.py"
    file.write_text(text)
    return Tier(name, 1, (str(file),), options=("-p", "no:cacheprovider"), **others)


def test_passed_failed_and_skipped_are_counted_separately(tmp_path: pathlib.Path) -> None:
    result = run.run(
        pytest_of(
            tmp_path,
            "import pytest\n"
            "def test_good(): pass\n"
            "def test_bad(): assert False\n"
            "@pytest.mark.skip(reason='no etcd')\n"
            "def test_absent(): pass\n",
        )
    )
    assert (result.state, result.passed, result.failed, result.skipped) == ("failed", 1, 1, 1)
    assert result.skips == ["test_absent: no etcd"]


def test_summary_names_a_failed_test_and_its_error(tmp_path: pathlib.Path, capsys: pytest.CaptureFixture) -> None:
    result = run.run(pytest_of(tmp_path, "def test_bad(): raise ValueError('first\\nsecond')\n"))
    assert run.summary([result]) == 1
    assert "::test_bad: ValueError: first second\n" in capsys.readouterr().out


def test_tier_without_tests_fails(tmp_path: pathlib.Path) -> None:
    assert run.run(pytest_of(tmp_path, "")).state == "failed"
    assert run.run(tier("true")).why == "not one test ran"


def test_tier_with_a_missing_test_path_fails() -> None:
    result = run.run(Tier("t", 1, ("tests/no-such-place",)))
    assert (result.state, result.why) == ("failed", "tests/no-such-place is missing")


def refuse(error: Exception):
    def need() -> None:
        raise error

    return need


def test_failed_preparation_fails_the_run_and_an_unsupported_tier_is_reported(capsys: pytest.CaptureFixture) -> None:
    failed = run.run(tier("true", preparations=(refuse(NotPrepared("the build broke")),)))
    absent = run.run(tier("true", preparations=(refuse(CannotRun("needs root")),)))
    assert (failed.state, absent.state) == ("failed", "cannot")
    good = Result(tier(), passed=3)
    assert run.summary([good, absent]) == 0
    assert "tiers that this machine cannot run: t" in capsys.readouterr().out
    assert run.summary([good, failed]) == 1
    assert capsys.readouterr().out.endswith("3 passed, 1 failed, 0 skipped\n")
    assert run.summary([absent]) == 1, "a run of nothing is no success"


@pytest.mark.parametrize(
    ("result", "status"),
    [
        ({"passed": 3}, 0),
        ({"passed": 3, "skipped": 1}, 1),
        ({"state": "cannot", "why": "needs root"}, 1),
    ],
)
def test_required_tier_fails_the_run_if_it_skips_tests_or_cannot_run(result: dict, status: int) -> None:
    others = Result(Tier("others", 1, ()), passed=1)
    assert run.summary([others, Result(tier(), **result)], must=["t"]) == status
    assert run.summary([others, Result(tier(), **result)]) == 0


def test_host_capabilities_are_checked_before_anything_is_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "prepare", lambda *_: pytest.fail("something was installed"))
    assert run.skip_reason(tier(requirements=(refuse(CannotRun("no namespaces")),), packages=("no-such-package",))) == (
        "no namespaces"
    )
    assert run.skip_reason(tier()) == ""


def test_hanging_tier_is_terminated() -> None:
    result = run.run(Tier("t", 1, (), command=lambda _: ["sleep", "60"], limit_minutes=0.001))
    assert result.state == "failed"
    assert result.why.startswith("ended after")


def test_compute_only_tier_runs_concurrently_at_low_priority(tmp_path: pathlib.Path) -> None:
    meeting = "import os, pathlib, time\ndef wait(name):\n    while not pathlib.Path(name).exists(): time.sleep(0.01)\n"
    here, there = str(tmp_path / "here"), str(tmp_path / "there")
    both = [
        pytest_of(
            tmp_path,
            f"{meeting}def test_it():\n    open({here!r}, 'w')\n    wait({there!r})\n    assert os.nice(0) == 19\n",
            "computes",
            cpu_bound=True,
        ),
        pytest_of(tmp_path, f"{meeting}def test_it():\n    wait({here!r})\n    open({there!r}, 'w')\n", "reacts"),
    ]
    results = run.run_all(both, {"computes": "", "reacts": ""})
    assert [(r.tier.name, r.state, r.passed) for r in results] == [("computes", "ran", 1), ("reacts", "ran", 1)]


def test_interrupt_terminates_running_tiers(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "interrupted", threading.Event())
    marker = tmp_path / "began"
    script = f"import time\nopen({str(marker)!r}, 'w')\ntime.sleep(60)"

    def interrupt() -> None:
        while not marker.exists():
            time.sleep(0.01)
        raise KeyboardInterrupt

    cpu_bound = Tier("computes", 1, (), cpu_bound=True, command=lambda _: [sys.executable, "-c", script])
    ended: list[int] = []
    monkeypatch.setattr(run, "end", lambda child, end=run.end: ended.append(child.pid) or end(child))
    with pytest.raises(KeyboardInterrupt):
        run.run_all([cpu_bound, tier(preparations=(interrupt,))], {"computes": "", "t": ""})
    with pytest.raises(ProcessLookupError):
        os.kill(ended[0], 0)
