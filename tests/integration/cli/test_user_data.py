"""Awkward names, values, files and descriptors go through the commands, against a real member."""

import fcntl
import json
import os
import pathlib
import pty
import resource
import shlex
import subprocess
import tempfile
from collections.abc import Iterator

import pytest
import typer
from tests.integration.cli.support import AWKWARD, TEXTS, pairs_of_json
from tests.integration.support.commands import Shell, running
from tests.support.process_cluster import OARLOCK
from tests.unit.cli.support import bytes_of_field

from oarlock.cli.app import build_app
from oarlock.cli.output import FAILED, UNKNOWN, USAGE

VALUE_BYTES = 1536 * 1024


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """One member with access rights, and an administrator's token."""
    with running(tmp_path_factory.mktemp("member"), "m1") as members:
        anonymous = Shell.of(members)
        yield anonymous.having(OARLOCK_CLIENT_TOKEN=anonymous.output("auth", "enable").decode().strip())
        assert members.complaints() == []


def pairs_of_text(output: bytes) -> list[tuple[bytes, ...]]:
    return [tuple(map(bytes_of_field, line.split("\t")[-2:])) for line in output.decode().splitlines()]


def in_new_interpreter(shell: Shell, *arguments: str | bytes, redirect: str = "") -> subprocess.CompletedProcess[bytes]:
    """For what a forked process has decided already: its locale and its standard streams."""
    command = ["sh", "-c", f'exec "$@" {redirect}', "sh", *OARLOCK, *arguments]
    result = subprocess.run(command, env=shell.environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=120)
    assert b"Traceback" not in result.stderr, result.stderr.decode(errors="replace")
    return result


@pytest.mark.long
def test_keys_and_values_survive_every_output_format(shell: Shell) -> None:
    written = [(b"data/" + one, one) for one in AWKWARD]
    revisions = [shell.output("put", key, value).strip() for key, value in written]
    for key, value in written:
        assert shell.output("get", key) == value
    assert pairs_of_json(shell.output("get", "--json", b"data/caf\xe9")) == [(b"data/caf\xe9", b"caf\xe9")]
    assert pairs_of_json(shell.output("list", "--json", "data/")) == sorted(written)
    assert pairs_of_text(shell.output("list", "data/")) == sorted(written)
    watch = ("watch", "--prefix", "data/", "--from", revisions[0])
    assert pairs_of_json(shell.output(*watch, "--json", lines=len(written))) == written
    assert pairs_of_text(shell.output(*watch, lines=len(written))) == written
    for prefix in (b"data/caf\xe9", b"data/a#b?c=d&e+", b"data/%2"):
        assert shell.output("list", "--count", prefix) == b"1\n"


def test_list_crosses_pages_and_stops_at_its_limit(shell: Shell) -> None:
    keys = [f"many/{number:04}" for number in range(1100)]
    for start in range(0, len(keys), 110):
        puts = [{"put": key, "value": ""} for key in keys[start : start + 110]]
        shell.output("txn", stdin=json.dumps({"then": puts}).encode())
    assert shell.output("list", "many/", "--keys-only").decode().split() == keys
    assert shell.output("list", "many/", "--keys-only", "--stale", "--limit", "1001").decode().split() == keys[:1001]


def test_token_list_shows_every_prefix(shell: Shell) -> None:
    prefixes = [text for text in TEXTS if text.isprintable() and "\\" not in text]
    shell.output("token", "create", "odd", *(f"--read={prefix}" for prefix in prefixes))
    row = next(line for line in shell.output("token", "list").decode().splitlines() if line.startswith("odd "))
    assert shlex.split(row) == ["odd", *prefixes, "never"]


@pytest.mark.long
def test_name_never_selects_another_resource(shell: Shell) -> None:
    shell.output("put", "kept", "1")
    shell.output("token", "create", "web", "--read", "a")
    for name in ("web#2", "web?x", "web/", "web\r", "w%65b", "../kv/kept", "..", ""):
        result = shell.run("token", "revoke", name)  # A user can have any of these names.
        assert result.returncode == USAGE or b"does not exist" in result.stderr
        assert shell.run("lease", "revoke", name).returncode == USAGE
    assert shell.output("get", "kept") == b"1"
    shell.output("token", "revoke", "web")


def test_seconds_keep_every_digit(shell: Shell) -> None:
    shell.output("put", "timed", "1", "--ttl", "1234567.5")
    assert b"\t1234567.5\n" in shell.output("lease", "list")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_transaction_is_sent_as_it_was_written(shell: Shell, encoding: str) -> None:
    twice = '{"if": [{"key": "no", "exists": true}],\r\n "if": [], "then": [{"put": "guarded", "value": "1"}]}\r\n'
    assert shell.run("txn", stdin=twice.encode(encoding)).returncode == FAILED
    assert shell.run("get", "guarded").returncode == FAILED
    shell.output("txn", "-", stdin=f'{{"then": [{{"put": "{encoding}", "value": "é"}}]}}\r\n'.encode(encoding))
    assert shell.output("get", encoding) == "é".encode()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_transaction_in_utf_16_is_rejected_with_its_source(shell: Shell, encoding: str, tmp_path: pathlib.Path) -> None:
    file = tmp_path / "move.json"
    file.write_text('{"then": [{"put": "wide", "value": "1"}]}', encoding)
    for source, result in ((file, shell.run("txn", str(file))), ("stdin", shell.run("txn", stdin=file.read_bytes()))):
        assert (result.returncode, f"in {source} is not UTF-8" in result.stderr.decode()) == (USAGE, True)
    assert shell.run("get", "wide").returncode == FAILED


@pytest.mark.parametrize("body", [b"", b"{", b"[" * 100_000, b'{"then": [{"put": "caf\xe9"}]}'], ids=len)
def test_transaction_that_is_not_json_is_a_usage_error(shell: Shell, body: bytes) -> None:
    assert shell.run("txn", stdin=body).returncode == USAGE


# Each command with valid arguments, except for the one place that the awkward argument takes.
POSITIONS = [
    *("get {}", "get k --revision {}", "get k --token {}", "get k -e {}", "delete {}", "list {}", "list --limit {}"),
    *("put k v --lease {}", "put k v --ttl {}", "put k v --idempotency-key {}", "put k --file {}", "txn {}"),
    *("increment {}", "increment k --ttl {}", "export {} /dev/null/a", "export k /dev/null/{}", "import /absent/{}"),
    *("history {}", "history k --before {}", "history k --limit {}"),
    *("diff {} --revision 1", "diff k --time {}", "undo k --dry-run --from {}", "undo {} --dry-run --revision 1"),
    *("usage {}", "usage --depth {}", "usage --from {}", "usage -e {}"),
    *("lease grant {}", "lease keepalive {}", "lease revoke {}", "lease list --token {}"),
    *("machine timers failed --limit {}", "machine timers retry {}", "machine timers discard {}"),
    *("token create {} --admin", "token create t --call {}", "token create t --admin --ttl {}", "token revoke {}"),
    *("token list -o {}", "watch k --from 1 -e {}", "auth enable --name {}", "auth disable --token-file {}"),
    *("member list --timeout {}", "member status -p {}", "member add {}", "member move {}", "member promote {}"),
    *("member remove {}", "member transfer {}", "member replace m1 {}", "member reset {} http://127.0.0.1:1"),
    *(f"cluster bootstrap --plaintext {option} {{}}" for option in ("--cluster-id", "--request-id", "--from", "-p")),
    *("cluster certificates /dev/null/{} m1", "cluster certificates /dev/null/a {}"),
    *("cluster credentials /dev/null/{} --admin", "cluster credentials /dev/null/a --admin --name {}"),
    *("cluster recover --gone {}", "snapshot save {}/absent/file", "snapshot inspect {}"),
    *("snapshot export {} -", "snapshot export - {}/absent/file", "top -e {}", "top --token {}"),
    *("machine check /absent/file --machine {}", "machine check {} --machine oarlock:Machine"),
    *("archive run /absent --keep {}", "archive list /absent/{}", "archive log /absent --since {}"),
    *("archive extract /absent /dev/null --time {}", "archive verify /absent --identity {}"),
    *("archive request-base /absent/{}", "archive take-over /absent --owner {}"),
    *("top --callers -e {}", "top --callers --seconds {}", "health -e {}", "health --timeout {}"),
    *("snapshot salvage {} /absent/file", "member defragment {}", "member clear-alarm {}"),
]
ARGUMENTS = [b"", b"caf\xe9[/b]\x1b[2J\r", b"nan", b"inf", b"1" + b"0" * 30, b".", b"x" * 70_000]


def test_argument_templates_cover_every_command() -> None:
    commands = typer.main.get_command(build_app()).commands  # type: ignore[attr-defined]
    names = {f"{name} {sub}".strip() for name, one in commands.items() for sub in getattr(one, "commands", [""])}
    missing = {name for name in names if not any(position.startswith(f"{name} ") for position in POSITIONS)}
    assert missing == {"serve", "dev", "lock", "elect"}  # They run until they are stopped, and have their own tests.


@pytest.mark.parametrize(
    "argument",
    [pytest.param(one, marks=[pytest.mark.slow] * (n > 1)) for n, one in enumerate(ARGUMENTS)],
    ids=lambda one: repr(one[:8]),
)
@pytest.mark.long
def test_awkward_argument_gives_a_result_or_a_message(shell: Shell, argument: bytes) -> None:
    for position in POSITIONS:
        result = shell.run(*(word.replace(b"{}", argument) for word in position.encode().split()))
        assert result.returncode in (0, FAILED, USAGE), (position, result.stderr[-500:])
        assert result.returncode == 0 or result.stderr, position
        assert not {0x1B, 0x0D} & set(result.stdout + result.stderr), position


@pytest.mark.parametrize("command", [("get", "token"), ("lease", "list"), ("token", "list")])
def test_token_from_a_windows_file_is_accepted(shell: Shell, command: tuple[str, ...]) -> None:
    shell.output("put", "token", "1")
    shell.having(OARLOCK_CLIENT_TOKEN=f"\ufeff{shell.variables['OARLOCK_CLIENT_TOKEN']}\r").output(*command)


@pytest.mark.long
@pytest.mark.parametrize("output", ["text", "json"])
def test_no_error_prints_a_secret(shell: Shell, output: str) -> None:
    client = shell.variables["OARLOCK_CLIENT_TOKEN"]
    cluster = pathlib.Path(shell.variables["OARLOCK_TOKEN_FILE"]).read_text()
    other = shell.output("token", "create", f"other-{output}", "--admin").decode().strip()
    with_password = "http://ann:hunter2@127.0.0.1:1"
    for arguments in [
        ("get", "k", "--token", f"{other}\nsecond line"),
        ("lease", "list", "--token", f"Bearer {other}"),
        ("get", "k", other),
        ("get", "k", f"--token{client}"),
        ("get", "k", "--revision", client),
        ("token", "revoke", other),
        ("member", "list", "--token-file", cluster),
        ("member", "list", cluster),
        (cluster,),
        ("put", "k", "v", "-e", with_password),
        ("member", "status", "-p", with_password),
        ("snapshot", "save", os.devnull, "-e", with_password),
    ]:
        result = shell.run(*arguments, "-o", output)
        printed = "".join(c for c in (result.stdout + result.stderr).decode() if c not in " \n│")  # Boxes wrap lines.
        assert result.returncode != 0, arguments
        assert not [one for one in (client[-20:], other[-20:], cluster, "hunter2") if one in printed], printed


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("put k --file /dev/zero", "too large"),
        ("put k -", "too large"),
        ("txn /dev/zero", "too large"),
        ("txn", "too large"),
        ("member list --token-file /dev/zero", "larger than"),
        ("snapshot inspect /dev/zero", "not an Oarlock snapshot"),
        ("cluster bootstrap --plaintext --from -", "not an Oarlock snapshot"),
    ],
)
def test_endless_input_is_rejected(shell: Shell, command: str, message: str) -> None:
    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_DATA, (1 << 30, 1 << 30))
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))

    with open("/dev/zero", "rb") as zeros:
        result = subprocess.run(
            [*OARLOCK, *command.split()], env=shell.environment, stdin=zeros, capture_output=True, preexec_fn=limit
        )
    assert (result.returncode, message in result.stderr.decode()) == (FAILED, True), result.stderr


def test_value_of_exactly_the_limit_is_stored(shell: Shell) -> None:
    value = os.urandom(VALUE_BYTES)
    shell.output("put", "largest", stdin=value)
    refused = shell.run("put", "largest", "--json", stdin=value + b"x")
    assert (refused.returncode, json.loads(refused.stderr)["code"]) == (FAILED, "request_too_large")
    assert shell.output("get", "largest") == value


def test_non_blocking_stdin_is_rejected_instead_of_truncating_the_value(shell: Shell) -> None:
    reading, writing = os.pipe()
    with tempfile.TemporaryFile() as output, open(reading, "rb") as source, open(writing, "wb", buffering=0) as sink:
        fcntl.fcntl(source, fcntl.F_SETFL, os.O_NONBLOCK)
        sink.write(b"the first half")
        assert shell.start("put", "halved", files=(source, output, output)).wait(120) == FAILED
        output.seek(0)
        assert b"stdin is non-blocking" in output.read()
    assert shell.run("get", "halved").returncode == FAILED


def test_non_blocking_stdout_loses_no_bytes(shell: Shell) -> None:
    value = os.urandom(1 << 20)
    shell.output("put", "piped", stdin=value)
    reading, writing = os.pipe()
    with tempfile.TemporaryFile() as other, open(reading, "rb") as source, open(writing, "wb") as sink:
        fcntl.fcntl(sink, fcntl.F_SETFL, os.O_NONBLOCK)
        process = shell.start("get", "piped", files=(other, sink, other))
        sink.close()
        assert source.read() == value
    assert process.wait(120) == 0


def test_get_escapes_control_characters_on_a_terminal(shell: Shell) -> None:
    shell.output("put", "escape", "a\x1b]0;title\x07\nb")
    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as screen, open(theirs, "wb") as terminal:
        assert shell.start("get", "escape", files=(terminal,) * 3).wait(120) == 0
        assert screen.read(1000) == b"a\\x1b]0;title\\x07\r\nb\r\n"


@pytest.mark.parametrize(
    ("arguments", "redirect", "code"),
    [
        (("put", "k"), "<&-", FAILED),
        (("snapshot", "inspect", "-"), "<&-", FAILED),
        (("list", "--count"), ">&-", FAILED),
        (("put", "k", "v"), ">&-", UNKNOWN),
        (("get", "--help"), ">/dev/full", FAILED),
        (("snapshot", "save", os.devnull), "2>/dev/full", 0),
    ],
)
def test_exit_code_is_correct_when_an_output_stream_is_closed_or_full(
    shell: Shell, arguments: tuple[str, ...], redirect: str, code: int
) -> None:
    assert in_new_interpreter(shell, *arguments, redirect=redirect).returncode == code


def test_backup_can_have_any_file_name(shell: Shell, tmp_path: pathlib.Path) -> None:
    file = tmp_path / os.fsdecode(b"caf\xe9 [b].snapshot")
    shell.output("snapshot", "save", file)
    assert json.loads(shell.output("snapshot", "inspect", file, "--json"))["size_bytes"] == file.stat().st_size


@pytest.mark.parametrize(
    "option", [b"--listen-ops=a..b:0", b"--data-dir=caf\xe9", b"--pod-uid=\xe9", b"--peer-url=http://127.0.0.1:1\xe9"]
)
def test_member_rejects_a_setting_that_it_cannot_encode(shell: Shell, tmp_path: pathlib.Path, option: bytes) -> None:
    settings = [f"--listen-{port}=127.0.0.1:0" for port in ("client", "peer", "ops")]
    settings += ["--name=m9", f"--data-dir={tmp_path}", f"--cluster-token-file={shell.variables['OARLOCK_TOKEN_FILE']}"]
    option = option.replace(b"=caf", b"=%s/caf" % bytes(tmp_path))
    assert shell.run("serve", *settings, option).returncode == USAGE


@pytest.mark.long
def test_ascii_locale_changes_no_bytes(shell: Shell) -> None:
    ascii_only = shell.having(LC_ALL="C", PYTHONUTF8="0", PYTHONCOERCECLOCALE="0")
    assert in_new_interpreter(ascii_only, "put", "locale/grün", "鍵").returncode == 0
    assert in_new_interpreter(ascii_only, "list", "locale/grü").stdout.decode() == "locale/grün\t鍵\n"
    assert in_new_interpreter(ascii_only, "token", "create", "locale", "--read", "grün/").returncode == 0
    assert " grün/ " in in_new_interpreter(ascii_only, "token", "list").stdout.decode()


def test_increment_prints_the_new_value_and_leaves_other_values_alone(shell: Shell) -> None:
    assert shell.output("increment", b"count/\xff", "--ttl", "1m") == b"1\n"
    for _ in range(2):
        assert shell.output("increment", b"count/\xff", "--by", "-3", "--idempotency-key", "once") == b"-2\n"
    assert json.loads(shell.output("increment", b"count/\xff", "--json")).keys() >= {"value", "revision", "lease"}
    shell.output("put", "count/text", "many")
    for arguments, message in ((["count/text"], b"64-bit integer"), (["count/a", "--by", "9" * 30], b"by must be")):
        result = in_new_interpreter(shell, "increment", *arguments)
        assert (result.returncode != 0, message in result.stderr) == (True, True), result.stderr
    assert shell.output("get", "count/text") == b"many"
