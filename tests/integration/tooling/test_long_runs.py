"""Runs `make test-long` in pieces, with trivial scenarios in a real Git repository."""

import json
import pathlib
import tempfile
from functools import partial

import pytest
from tests.e2e import audit
from tools.ci import evidence, long, long_results, tiers


class Project:
    """Has the scenarios a, b and c, each of which takes a minute of virtual time."""

    def __init__(self, root: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._monkeypatch = monkeypatch
        monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
        monkeypatch.setattr(long, "prepare", lambda part: None)
        (root / "node").mkdir(parents=True)
        self._enter(root)
        evidence.git("init")
        self.first = self.change_source("first")

    def _enter(self, root: pathlib.Path) -> None:
        self._monkeypatch.setattr(evidence, "ROOT", root)
        self._monkeypatch.setattr(evidence, "PAGE", root / "page.md")

    def commit(self) -> str | None:
        evidence.git("add", "-A")
        assert evidence.git("-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "-m", "change")
        return evidence.git("rev-parse", "--short=12", "HEAD")

    def change_source(self, text: str) -> str | None:
        (evidence.ROOT / "node/source").write_text(text)
        return self.commit()

    def clone(self, *options: str) -> None:
        self.commit()
        clone = evidence.ROOT.with_name("clone")
        evidence.git("clone", *options, evidence.ROOT.as_uri(), str(clone))
        self._enter(clone)

    def run(self, *options: str, failing: str = "", interrupted: str = "") -> tuple[str, str]:
        """Returns the scenarios that ran, and the outcome on the page."""
        ran: list[str] = []

        def scenario(name: str) -> long_results.Result:
            if name in interrupted:
                raise KeyboardInterrupt
            ran.append(name)
            failure = {"failure": (evidence.ROOT / "node/source").read_text()} if name in failing else {}
            return {"passed": name not in failing, "seconds": 60, "counts": {}, **failure}

        self._monkeypatch.setattr(long, "scenarios", lambda *_: {name: partial(scenario, name) for name in "abc"})
        status = long.main(["chaos", *options], lambda: 60 * len(ran))
        assert status == (row().outcome == "failed")
        return "".join(ran), row().outcome


def row() -> evidence.Run:
    return evidence.read()["chaos"]


@pytest.fixture
def project(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    return Project(tmp_path / "origin", monkeypatch)


def test_run_that_reached_its_time_limit_continues_in_another_clone(project: Project) -> None:
    assert project.run("--minutes=1.5") == ("ab", "incomplete")
    assert row().figures == "2 minutes; no result for 1 of 3 scenarios"
    project.clone()
    assert project.run() == ("c", "passed")
    assert (row().commit, row().figures) == (project.first, "3 minutes")


def test_failure_survives_an_interruption_and_a_shallow_clone(project: Project) -> None:
    with pytest.raises(KeyboardInterrupt):
        project.run(failing="a", interrupted="b")
    assert row().figures.endswith('no result for 2 of 3 scenarios; failed: "a"')
    project.clone("--depth=1")
    assert project.run("--fixed", "--only=a") == ("", "failed")
    assert project.run() == ("bc", "failed")


def test_row_shows_the_oldest_commit_of_the_current_results(project: Project) -> None:
    project.run(failing="b")
    fix = project.change_source("fix")
    assert project.run("--fixed") == ("b", "passed")
    assert (row().commit, row().figures) == (project.first, '3 minutes; "b" passed after 1 failed attempt')
    assert project.run("--only=b; c") == ("c", "passed")
    assert row().commit == project.first
    assert project.run() == ("a", "passed")
    assert row().commit == fix


def test_failed_attempts_are_counted_across_passes(project: Project) -> None:
    project.run(failing="b")
    second = project.change_source("second")
    project.run(failing="b")
    assert row().figures == '3 minutes; "b" failed again after 1 failed attempt; failed: "b"'
    project.change_source("third")
    assert project.run("--fixed") == ("b", "passed")
    project.clone("--depth=1")
    project.run("--minutes=0")
    assert row().figures == '3 minutes; "b" passed after 2 failed attempts'
    assert long_results.read("chaos")["b"]["failure_messages"] == {project.first: "first", second: "second"}
    attempts = {name: result.get("failed_attempts") for name, result in long_results.read("chaos").items()}
    assert attempts == {"a": None, "b": [project.first, second], "c": None}
    project.change_source("fourth")
    assert project.run() == ("abc", "passed")
    assert row().figures == '3 minutes; "b" passed after 2 failed attempts'
    fifth = project.change_source("fifth")
    project.run(failing="b")
    project.change_source("sixth")
    project.run("--fixed")
    assert row().figures == '3 minutes; "b" passed after 3 failed attempts'
    assert list(long_results.read("chaos")["b"]["failure_messages"]) == [project.first, second, fifth]


def test_failed_attempt_with_several_commits_is_recorded_with_the_latest() -> None:
    previous = {"passed": False, "commits": {"b": "2026-01-01T00:00:00", "a": "2026-01-02T00:00:00"}}
    assert long_results.with_failed_attempts({"passed": True}, previous)["failed_attempts"] == ["a"]


def test_run_without_a_part_continues_through_all_parts(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[str] = []

    def scenario(part: str) -> long_results.Result:
        ran.append(part)
        return {"passed": part != "e2e", "seconds": 60, "counts": {}}

    monkeypatch.setattr(long, "scenarios", lambda part, *_: {"a": partial(scenario, part)})
    assert long.main(["--minutes=2.5"], lambda: 60 * len(ran)) == 1
    assert ran == ["tiers", "e2e", "chaos"]
    project.clone()
    assert long.main([]) == 1, "the failure of the first piece still counts"
    assert ran == list(evidence.PARTS)


def test_unknown_scenarios_and_uncommitted_sources_are_rejected(project: Project) -> None:
    with pytest.raises(SystemExit, match="no scenario 'd'; ONLY accepts these names: a;b;c"):
        project.run("--only=a;d")
    (evidence.ROOT / "node/source").write_text("uncommitted")
    with pytest.raises(SystemExit, match="node/source"):
        project.run()


def test_files_of_a_failed_scenario_outlive_later_scenarios(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(tiers, "LOGS", tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "pytest.ini").write_text("[pytest]\ntmp_path_retention_count = 1\n")
    (tmp_path / "conftest.py").write_text("def pytest_addoption(parser): parser.addoption('--level')")
    for name in ("failed", "passed"):
        scenario = tmp_path / f"test_{name}.py"
        scenario.write_text(f"def test(tmp_path): (tmp_path / '{name}.samples').touch(); assert '{name}' == 'passed'")
        result = long.pytest("part", name, str(scenario), TMPDIR=str(tmp_path), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
        assert result["passed"] == (name == "passed")
    (kept,) = {path.resolve() for path in tmp_path.rglob("*.samples")}
    assert kept.name == "failed.samples"
    assert str(kept.parents[1]) in capsys.readouterr().out


@pytest.mark.parametrize(
    ("verb", "code", "ending"),
    [
        ("list", 200, "0 minutes"),
        ("get", 200, 'failed: "unused permission to list pods"'),
        ("list", 403, 'failed: "b"'),
    ],
)
def test_permissions_are_checked_without_the_audit_logs_of_earlier_pieces(
    project: Project, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, verb: str, code: int, ending: str
) -> None:
    def scenario(part: str, name: str, verb: str, code: int, **_: str) -> long_results.Result:
        request = {"user": {"username": audit.INSTALLED}, "verb": verb, "objectRef": {"resource": "pods"}}
        long.log_of(part, name, "audit").write_text(json.dumps({**request, "responseStatus": {"code": code}}) + "\n")
        return {"passed": True, "seconds": 0, "counts": {}}

    rule = {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]}
    chosen = {"a": partial(long.e2e, "a", "get", 200), "b": partial(long.e2e, "b", verb, code)}
    monkeypatch.setattr(tiers, "LOGS", tmp_path)
    monkeypatch.setattr(long, "pytest", scenario)
    monkeypatch.setattr(long, "operator_rules", lambda: [rule])
    monkeypatch.setattr(long, "scenarios", lambda *_: chosen)
    assert long.main(["e2e", "--only=a"]) == 0
    long.log_of("e2e", "a", "audit").unlink()
    assert long.main(["e2e"]) == ("failed" in ending)
    assert evidence.read()["e2e"].figures.endswith(ending)
