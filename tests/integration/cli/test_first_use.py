"""The commands that a new user tries first behave as expected, against a real member of a new cluster."""

import json
import os
import pty
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.support.commands import DEADLINE_SECONDS, Shell, running

from oarlock.cli.output import FAILED, USAGE


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with running(tmp_path_factory.mktemp("member"), "m1") as members:
        yield Shell.of(members)


def on_terminal(shell: Shell, *arguments: str, typed: bytes) -> tuple[int, str]:
    """Returns the exit code and stderr of a command whose stdin is a terminal."""
    ours, theirs = pty.openpty()
    with open(ours, "wb", 0) as keyboard, open(theirs, "rb") as terminal, tempfile.TemporaryFile() as output:
        keyboard.write(typed)
        process = shell.start(*arguments, files=(terminal, output, output))
        try:
            return process.wait(DEADLINE_SECONDS), os.pread(output.fileno(), 1 << 16, 0).decode()
        finally:
            process.kill()


def fill(shell: Shell, *keys: str) -> None:
    shell.output("txn", stdin=json.dumps({"then": [{"put": key, "value": "v"} for key in keys]}).encode())


def test_a_prefix_is_deleted_only_after_a_confirmation(shell: Shell) -> None:
    keys = [f"a&b/{number:02}" for number in range(25)]
    fill(shell, "a&b", "a&b0", *keys)
    for line in ("a&b/ --prefix", "a&b/ --prefix --yes false", "a&b/ --prefix --yes --if-match 1", "a&b --dry-run"):
        assert shell.run("delete", *line.split(), stdin=b"y\n").returncode == USAGE
    assert shell.run("delete", "", "--prefix", "--yes").returncode == USAGE
    assert shell.output("delete", "a&b/", "--prefix", "--dry-run", "--yes").decode().split() == keys
    code, output = on_terminal(shell, "delete", "a&b/", "--prefix", typed=b"\n")
    assert (code, re.findall("a&b/..", output), "(now 25 keys)" in output) == (FAILED, keys[:20], True)
    assert shell.output("list", "a&b", "--count") == b"27\n"

    code, output = on_terminal(shell, "delete", "a&b/", "--prefix", typed=b"y\n")
    assert (code, shell.output("list", "a&b", "-k")) == (0, b"a&b\na&b0\n")
    (before,) = re.findall(r"revision (\d+)", output)
    assert shell.output("list", "a&b/", "--count", "--revision", before) == b"25\n"


def test_a_script_deletes_a_prefix_with_yes(shell: Shell) -> None:
    shell.output("put", b"caf\xe9/1", "v")
    assert json.loads(shell.output("delete", b"caf\xe9/", "--prefix", "--yes", "--json"))["deleted"] == 1
    assert shell.output("delete", b"caf\xe9/", "--prefix", "--yes") == b"0\n"


@pytest.mark.parametrize(("command", "advice"), [("get", "oarlock list"), ("delete", "--prefix")])
def test_a_missing_key_that_looks_like_a_prefix_gets_advice(shell: Shell, command: str, advice: str) -> None:
    error = json.loads(shell.run(command, "app/", "--json").stderr)
    assert (error["code"], error["outcome"], advice in error["detail"]) == ("key_not_found", "not_applied", True)


def test_host_and_port_may_precede_the_command(shell: Shell) -> None:
    endpoint, peer = (shell.variables[f"OARLOCK_{name}"].removeprefix("http://") for name in ("ENDPOINTS", "PEERS"))
    without = shell.having(OARLOCK_ENDPOINTS="invalid", OARLOCK_PEERS="invalid")
    without.output("--endpoint", endpoint, "put", "timed", "v", "--ttl", "1h30m")
    assert b"\t5400\n" in shell.output("lease", "list")
    assert peer.encode() in without.output("-p", peer, "member", "list")


@pytest.mark.parametrize("line", ["put typed", "put color=blue", "txn"])
def test_a_command_says_that_it_reads_from_the_terminal(shell: Shell, line: str) -> None:
    _, output = on_terminal(shell, *line.split(), typed=b"\x04\x04")
    assert ("Ctrl-D" in output, "separate them with a space" in output) == (True, "=" in line)


def test_an_empty_stdin_does_not_erase_a_value(shell: Shell, tmp_path: Path) -> None:
    shell.output("put", "precious", stdin=b"v")
    for source in ((), ("-",), ("--file", "/dev/null")):
        assert shell.run("put", "precious", *source).returncode == USAGE
    assert b"separate them with a space" in shell.run("put", "color=blue").stderr
    assert (shell.output("get", "precious"), shell.run("put", "color=blue", stdin=b"v").stderr) == (b"v", b"")
    (tmp_path / "empty").touch()
    for source in (("",), ("--file", str(tmp_path / "empty"))):
        shell.output("put", "precious", *source)
    assert shell.output("get", "precious") == b""


def test_every_key_is_deleted_only_with_all(shell: Shell) -> None:
    fill(shell, "a", "b")
    for line in ("--prefix --yes", "a --all --yes", "--all"):
        assert shell.run("delete", *line.split()).returncode == USAGE
    assert {b"a", b"b"} <= set(shell.output("delete", "", "--all", "--dry-run").split())
    shell.output("delete", "", "--all", "--yes")
    assert shell.output("list", "--count") == b"0\n"


@pytest.mark.parametrize(
    ("otherwise", "code"),
    [([{"get": "else"}, {"delete": "missing"}], FAILED), ([{"txn": {"then": [{"put": "else", "value": ""}]}}], 4)],
)
def test_a_false_comparison_fails_the_command(shell: Shell, otherwise: list[object], code: int) -> None:
    body = {"if": [{"key": "missing", "exists": True}], "else": otherwise}
    result = shell.run("txn", stdin=json.dumps(body).encode())
    assert (result.returncode, json.loads(result.stdout)["succeeded"]) == (code, False)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b" \n", "is empty"),
        ('{"then": [\n  {"put": "éé"},]}'.encode(), "line 2, column 17"),
        ('{"then": [\r\n  {"put": "éé"},]}'.encode("utf-8-sig"), "line 2, column 17"),
        (b'{"then": [\n  {}\n', "ends at line 2, column 5"),
        (b'{"then":\n "caf\xe9"}', "not UTF-8 at line 2, column 6"),
    ],
)
def test_an_error_in_a_transaction_has_a_line_and_a_column(shell: Shell, body: bytes, message: str) -> None:
    result = shell.run("txn", stdin=body)
    assert (result.returncode, message in result.stderr.decode()) == (USAGE, True), result.stderr


def test_no_message_of_a_new_cluster_mentions_an_earlier_release(shell: Shell, tmp_path: Path) -> None:
    fill(shell, "greeting")
    messages = {}
    for line in (
        "diff greeting --time=2001-01-01T00:00Z",
        "undo greeting --time=2001-01-01T00:00Z --yes",
        "history greeting",
        "machine timers failed",
        "machine timers retry --all",
        f"snapshot save {tmp_path}/backup",
        f"snapshot inspect {tmp_path}/backup",
        f"cluster bootstrap --plaintext --from {tmp_path}/backup --prefix greeting",
    ):
        result = shell.run(*line.split())
        messages[line] = (result.stdout + result.stderr).decode().replace(str(tmp_path), "")
        assert not re.search(r"(?i)upgrade|release|Oarlock \d|\b1 keys", messages[line]), messages[line]
    assert "before the cluster's first write" in messages["diff greeting --time=2001-01-01T00:00Z"]
