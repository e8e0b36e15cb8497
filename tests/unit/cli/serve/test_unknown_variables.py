"""A member rejects or reports misspelled environment variables, and no variable that has a use."""

import re
from pathlib import Path

import pytest
from tests.unit.cli.support import run

from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.serve.options import VARIABLES
from oarlock.cli.serve.unknown_variables import MAX_REPORTED, check_variables, unknown_variables

ROOT = Path(__file__).parents[4]
NAME = r"OARLOCK_[A-Z0-9_]*[A-Z0-9]\b"


def reported(*names: str) -> dict[str, str]:
    return dict(unknown_variables(names, VARIABLES))


def refusal(*names: str) -> str:
    with pytest.raises(CommandError) as raised:
        check_variables([*names, "PATH"], VARIABLES)
    return str(raised.value)


def test_almost_the_name_of_a_setting_stops_the_start() -> None:
    for name in VARIABLES:
        with_or_without_file = name.removesuffix("_FILE") if name.endswith("_FILE") else f"{name}_FILE"
        swapped = f"{name[:-3]}{name[-2]}{name[-3]}{name[-1]}"
        for wrong in {name.lower(), with_or_without_file, f"{name}XX", name[1:], swapped} - {name}:
            assert refusal(name, wrong).endswith(f"rename {wrong} to {name}")


def test_every_unknown_tls_variable_stops_the_start() -> None:
    assert refusal("OARLOCK_TLS_CERTIFICATE", "OARLOCK_TLS_KEY: secret").endswith(
        "OARLOCK_TLS_CERTIFICATE to OARLOCK_TLS_CERT, OARLOCK_TLS_KEY... to OARLOCK_TLS_KEY"
    )
    assert "OARLOCK_TLS_PORT" in refusal("OARLOCK_TLS_PORT")


def test_every_unknown_variable_stops_a_member_on_a_host() -> None:
    assert refusal("OARLOCK_KEEP_HISTORY").endswith("(the nearest valid name is OARLOCK_KEEP_HISTORY_SECONDS)")
    assert "OARLOCK_CONSOLE, which has the opposite meaning" in refusal("OARLOCK_NO_CONSOLE")
    check_variables([*VARIABLES, "NAME", "TLS_CERT", "OARLOCK_CREDENTIALS"], VARIABLES)


def test_unknown_variable_stops_the_archiver(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command = ("archive", "run", str(tmp_path), "--token-file", str(tmp_path / "none"), "--peer", "http://127.0.0.1:1")
    monkeypatch.setenv("OARLOCK_KEEP_REVISIONS", "all")
    assert "unknown variable" not in run(*command).stderr
    monkeypatch.setenv("OARLOCK_ENCRYPT_TO", "age1")
    result = run(*command)
    assert (result.exit_code, "remove OARLOCK_ENCRYPT_TO," in result.stderr) == (USAGE, True)


def test_other_unknown_variables_are_only_reported_in_a_pod() -> None:
    names = ["OARLOCK_NO_CONSOLE", "OARLOCK_SETTING_OF_A_NEWER_RELEASE", "OARLOCK_DATA_DIRXYZ", "OARLOCK_VERSION"]
    check_variables([*names, "NAME", "TLS_CERT", "OARLOCK_CREDENTIALS"], VARIABLES, is_pod=True)
    assert reported(*names, "OARLOCK_CREDENTIALS").keys() == set(names)


def test_setting_with_a_typo_leads_to_that_setting() -> None:
    for name in VARIABLES:
        for wrong in (name.lower(), f"{name}S", name[:-1]):
            assert reported(name, wrong, "PATH") == {wrong: name}


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        *((f"TLS_{part}_FILE", f"TLS_{part}") for part in ("CA", "CERT", "KEY", "CLIENT_CA", "TOKEN_CA")),
        ("CLUSTER_TOKEN", "CLUSTER_TOKEN_FILE"),
        ("ENDPOINT", "ENDPOINTS"),
    ],
)
def test_likely_mistake_leads_to_the_intended_name(wrong: str, right: str) -> None:
    assert reported(f"OARLOCK_{wrong}") == {f"OARLOCK_{wrong}": f"OARLOCK_{right}"}


@pytest.mark.parametrize("service", ["OARLOCK", "OARLOCK_X", "OARLOCK_PEER", "OARLOCK_PEERS", "OARLOCK_TLS"])
def test_variables_of_a_kubernetes_service_are_not_reported(service: str) -> None:
    links = [f"PORT_2379_{protocol}{part}" for protocol in ("TCP", "UDP") for part in ("", "_PROTO", "_PORT", "_ADDR")]
    names = [f"{service}_{end}" for end in ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_MY_API", "PORT", *links)]
    check_variables(names, VARIABLES)
    assert reported(*names, f"{service}_TYPO", "OARLOCK_OPS_PORT").keys() == {f"{service}_TYPO", "OARLOCK_OPS_PORT"}


def test_report_is_bounded_and_has_only_names() -> None:
    assert reported("OARLOCK_NAME: secret", "OARLOCK_\x1b[2J\udcff").keys() == {"OARLOCK_NAME...", "OARLOCK_..."}
    many = reported(*(f"OARLOCK_{number}{'X' * 500}" for number in range(2 * MAX_REPORTED)))
    assert [len(name) for name in many] == [100] * MAX_REPORTED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "places"),
    [
        (rf"""["']({NAME})""", ["node/**/*.py", "operator/**/*.py"]),
        (rf"\b({NAME})", ["charts/**/*.yaml", "examples/**/*.yaml", "node/packaging/*", "Dockerfile", "Makefile"]),
        (rf"\b({NAME})", [".ci/*", "tools/ci/*.py", "tools/images/*.py", "docs/reference/c*.md"]),
        (rf'environ(?:\.get\(|\[)"({NAME})', ["tests/**/*.py", "tools/**/*.py", "benchmarks/**/*.py"]),
    ],
    ids=["programs", "deployments", "tools and reference", "tests"],
)
def test_no_variable_that_the_project_uses_is_reported(pattern: str, places: list[str]) -> None:
    files = [file for place in places for file in ROOT.glob(place) if file.is_file()]
    names = {name for file in files for name in re.findall(pattern, file.read_text())}
    assert len(names) > 5
    check_variables(names, VARIABLES)
    assert reported(*names, "OARLOCK_NODE_ARCHIVE", "OARLOCK_OPERATOR_ARCHIVE") == {}
