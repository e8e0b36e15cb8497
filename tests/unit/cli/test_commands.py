"""The tree of commands: every one explains itself, and refuses what makes no sense before it asks anybody."""

import configparser
import json
import re
import socket
from pathlib import Path

import httpx
import pytest
import typer
from typer.testing import CliRunner

from oarlock import __version__
from oarlock.api.server import bind
from oarlock.cli.app import build_app
from oarlock.cli.inputs import ip_argument
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError
from oarlock.cli.serve.command import STOP_SECONDS
from oarlock.cli.serve.options import ListenAddress
from oarlock.tls import Mode

WANTED = {
    "export",
    "import",
    "serve",
    "dev",
    "machine check",
    "health",
    "top",
    "usage",
    "history",
    "diff",
    "undo",
    "get",
    "put",
    "increment",
    "delete",
    "list",
    "watch",
    "txn",
    "lock",
    "elect",
    "lease grant",
    "lease keepalive",
    "lease list",
    "lease revoke",
    "machine timers failed",
    "machine timers retry",
    "machine timers discard",
    "cluster bootstrap",
    "cluster certificates",
    "cluster credentials",
    "cluster recover",
    "member list",
    "member status",
    "member add",
    "member move",
    "member promote",
    "member remove",
    "member replace",
    "member reset",
    "member transfer",
    "member clear-alarm",
    "member defragment",
    "snapshot save",
    "snapshot inspect",
    "snapshot export",
    "snapshot salvage",
    "archive run",
    "archive request-base",
    "archive take-over",
    "archive list",
    "archive log",
    "archive extract",
    "archive verify",
    "auth enable",
    "auth disable",
    "token create",
    "token list",
    "token revoke",
}


def _commands(group: object, path: str = "") -> dict[str, object]:
    found: dict[str, object] = {}
    for name, command in group.commands.items():  # type: ignore[attr-defined]
        full = f"{path} {name}".strip()
        if hasattr(command, "commands"):
            found |= _commands(command, full)
        else:
            found[full] = command
    return found


COMMANDS = _commands(typer.main.get_command(build_app()))


def run(*arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(build_app(), list(arguments))
    if result.exception is not None and not isinstance(result.exception, SystemExit):
        raise result.exception
    return result.exit_code, result.output


def test_cli_has_exactly_the_expected_commands() -> None:
    assert set(COMMANDS) == WANTED


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(WANTED))
def test_every_command_has_help_with_an_example(name: str) -> None:
    code, output = run(*name.split(), "--help")
    assert code == 0
    assert f"oarlock {name}" in output.replace("\n", " ")
    assert "Example" in output
    for parameter in COMMANDS[name].params:  # type: ignore[attr-defined]
        if parameter.name not in ("help", "log_level"):
            assert getattr(parameter, "help", None), f"{name}: {parameter.name} is not explained"


def test_version_option_prints_the_version() -> None:
    assert run("--version") == (0, f"oarlock {__version__}\n")


LIST = ["member", "list", "--token-file", "{tmp}/token"]
SERVE = ["serve", "--data-dir", "{tmp}/data", "--cluster-token-file", "{tmp}/token"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code", "sentence"),
    [
        ([*SERVE, "--name", "Bad Name"], USAGE, "not a valid member name"),
        ([*SERVE, "--name", "m1-0123456789abcdef"], USAGE, "--name takes the member's name, m1"),
        ([*SERVE, "--name", "m1", "--listen-client", "2379"], USAGE, "HOST:PORT"),
        ([*SERVE, "--name", "m1", "--listen-ops", "x:99999"], USAGE, "HOST:PORT"),
        ([*SERVE, "--name", "m1", "--listen-ops", "x:²"], USAGE, "HOST:PORT"),
        ([*SERVE, "--name", "m1", "--listen-client", "http://127.0.0.1:2379"], USAGE, "HOST:PORT"),
        ([*SERVE, "--name", "m1", "--peer-url", "m1"], USAGE, "http://HOST:PORT"),
        ([*SERVE, "--name", "m1", "--heartbeat-ms", "900"], USAGE, "at most a third"),
        ([*SERVE[:-1], "{tmp}/absent", "--name", "m1"], FAILED, "token file"),
        (["put", "a", "b", "--file", "x"], USAGE, "not both"),
        (["put", "a", "b", "--create", "--if-match", "3"], USAGE, "mutually exclusive"),
        (["put", "a", "b", "-e", "nonsense"], USAGE, "is not a valid member URL"),
        (["put", "a", "--file", "{tmp}/absent"], FAILED, "cannot be read"),
        (["put", "a", "--file", "", "-e", "http://127.0.0.1:1"], FAILED, "the file name is empty"),
        (["txn", "", "-e", "http://127.0.0.1:1"], FAILED, "the file name is empty"),
        (["get", ""], USAGE, "the key is empty"),
        ([*LIST[:-1], "{tmp}/absent"], FAILED, "token file"),
        (["get", "a", "-e", "http://127.0.0.1:1"], FAILED, "cannot be reached"),
        (["put", "a", "b", "-e", "http://127.0.0.1:1"], FAILED, "Nothing was changed."),
        (
            ["member", "list", "-p", "http://127.0.0.1:1", "--token-file", "{tmp}/token", "--timeout", "1"],
            FAILED,
            "cannot be reached",
        ),
        (["snapshot", "save", "{tmp}/out", "-e", "http://127.0.0.1:1"], FAILED, "cannot be reached"),
        (["dev", "--dir", "{tmp}/dev", "--members", "2"], USAGE, "contains the data of 3 members"),
    ],
)
def test_invalid_arguments_are_rejected_with_a_clear_message(
    arguments: list[str], code: int, sentence: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.cli.command_client.PAUSE_SECONDS", 0.0)
    (tmp_path / "token").write_text("secret")
    for name in ("m1", "m2", "m3"):
        (tmp_path / "dev" / name).mkdir(parents=True)
    got, output = run(*[a.replace("{tmp}", str(tmp_path)) for a in arguments])
    assert got == code, output
    assert sentence in output.replace("\n", " ")
    assert "Traceback" not in output
    assert not (tmp_path / "out").exists()


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str, bytes]]:
    """What reaches a member: method, path and body. It takes every write, and has no key."""
    seen: list[tuple[str, str, bytes]] = []

    def respond(request: httpx.Request) -> httpx.Response:
        seen.append((request.method, request.url.path, request.content))
        headers = {"oarlock-member": "m1-0123456789abcdef"}
        if request.method == "PUT":
            return httpx.Response(201, headers=headers, json={"key": "a", "revision": 7, "version": 1})
        problem = {"status": 404, "code": "key_not_found", "detail": "there is no such key", "outcome": "not_applied"}
        return httpx.Response(404, headers=headers, json={**problem, "title": "Not Found", "retryable": False})

    monkeypatch.setattr("oarlock.client.pools.Pools.borrow", lambda _: httpx.MockTransport(respond))
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("value", ["-1", "-0.5", "-1e5", "-----BEGIN KEY-----\nf", "--- a", "- item", "-hello"])
def test_value_that_begins_with_a_dash_needs_the_separator(value: str, sent: list[tuple[str, str, bytes]]) -> None:
    code, output = run("put", "a", value, "--create")
    assert (code, sent) == (USAGE, []), output
    assert run("put", "a", "--create", "--", value) == (0, "7\n")
    assert sent == [("PUT", "/v1/kv/a", value.encode())]


@pytest.mark.parametrize(("timeouts", "expected_code"), [(2, 0), (100, UNKNOWN)])
def test_a_long_prefix_deletion_is_awaited_with_one_idempotency_key(monkeypatch, timeouts, expected_code) -> None:
    keys = []

    def respond(request: httpx.Request) -> httpx.Response:
        keys.append(request.headers["idempotency-key"])
        headers = {"oarlock-member": "m1-0123456789abcdef"}
        if len(keys) > timeouts:
            return httpx.Response(200, headers=headers, json={"deleted": 1_000_000, "revision": 7})
        problem = {"code": "timeout", "detail": "the write may have been applied", "outcome": "unknown"}
        return httpx.Response(504, headers=headers, json=problem)

    monkeypatch.setattr("oarlock.client.pools.Pools.borrow", lambda _: httpx.MockTransport(respond))
    monkeypatch.setattr("oarlock.cli.command_client.PAUSE_SECONDS", 0)
    code, output = run("delete", "a/", "--prefix", "--yes", "-e", "http://member:2379")
    assert (code, len(set(keys))) == (expected_code, 1)
    assert output.count("may have been applied" if code else "Deleted 1,000,000 keys") == 1


def test_a_dash_as_the_value_reads_stdin(sent: list[tuple[str, str, bytes]]) -> None:
    result = CliRunner().invoke(build_app(), ["put", "a", "-", "--create"], input="piped")
    assert (result.exit_code, sent) == (0, [("PUT", "/v1/kv/a", b"piped")])


def test_key_may_begin_with_a_dash(sent: list[tuple[str, str, bytes]]) -> None:
    assert run("put", "--idempotency-key", "-3", "--", "-1", "-2") == (0, "7\n")
    assert run("put", "a", "--", "--crate") == (0, "7\n")
    assert run("get", "--", "-1")[0] == FAILED
    assert sent == [("PUT", "/v1/kv/-1", b"-2"), ("PUT", "/v1/kv/a", b"--crate"), ("GET", "/v1/kv/-1", b"")]


@pytest.mark.parametrize("option", ["--read", "--write", "--lock"])
def test_token_prefix_that_looks_like_a_list_or_pattern_gets_a_warning(
    option: str, sent: list[tuple[str, str, bytes]]
) -> None:
    for prefix, is_suspicious in {"app/,cfg/": True, "app/*": True, "app/": False}.items():
        result = CliRunner().invoke(build_app(), ["token", "create", "a", option, prefix])
        assert (f"warning: {option} {prefix!r} is one literal prefix" in result.stderr) == is_suspicious
        assert json.loads(sent[-1][2])[option[2:]] == [prefix]


def test_misspelled_option_is_not_taken_as_a_value(sent: list[tuple[str, str, bytes]]) -> None:
    code, output = run("put", "a", "--crate")
    assert code == USAGE
    assert "--create" in output
    assert "put -- before it" in output
    assert sent == []


@pytest.mark.slow
@pytest.mark.parametrize("wish", [["-o", "json"], ["--output=json"], ["--json"]])
def test_json_output_prints_results_to_stdout_and_errors_to_stderr(
    wish: list[str], sent: list[tuple[str, str, bytes]]
) -> None:
    done = CliRunner().invoke(build_app(), ["put", "a", "b", *wish])
    assert (json.loads(done.stdout)["revision"], done.stderr) == (7, "")
    missing = CliRunner().invoke(build_app(), ["get", "a", *wish])
    assert (missing.exit_code, missing.stdout) == (FAILED, "")
    problem = json.loads(missing.stderr)
    assert (problem["code"], problem["outcome"], problem["status"]) == ("key_not_found", "not_applied", 404)
    for wrong in (["put", "a", "b", "--create", "--if-match", "3"], ["put"], ["get", "a", "--sTale"]):
        refused = CliRunner().invoke(build_app(), [*wrong, *wish])
        assert (refused.exit_code, refused.stdout) == (USAGE, "")
        problem = json.loads(refused.stderr)
        assert (problem["code"], problem["outcome"]) == ("usage", "not_applied")


def test_json_error_includes_an_unknown_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    def breaks(request: httpx.Request) -> httpx.Response:
        raise httpx.ReadError("broken", request=request)

    monkeypatch.setattr("oarlock.client.pools.Pools.borrow", lambda _: httpx.MockTransport(breaks))
    monkeypatch.setattr("oarlock.client.diagnostics.speaks_tls", lambda url: False)
    result = CliRunner().invoke(build_app(), ["put", "a", "b", "-o", "json"])
    assert result.exit_code == UNKNOWN
    assert json.loads(result.stderr)["outcome"] == "unknown"


@pytest.mark.parametrize(
    ("text", "host", "port", "url"),
    [
        ("10.0.0.1:2379", "10.0.0.1", 2379, "http://10.0.0.1:2379"),
        ("[::1]:2379", "::1", 2379, "http://[::1]:2379"),
    ],
)
def test_listen_address_is_parsed_into_host_port_and_url(text: str, host: str, port: int, url: str) -> None:
    address = ListenAddress.parse(text, "--listen-client")
    assert (address.host, address.port, address.url(Mode.PERMISSIVE)) == (host, port, url)
    assert address.url(Mode.REQUIRED) == url.replace("http", "https")


@pytest.mark.parametrize("address", ["m1.example", "10.0.0.1,fd00::1", "[fd00::1]:2380", "$(POD_IP)"])
def test_an_advertised_ip_that_peers_would_reject_is_a_usage_error(address: str) -> None:
    with pytest.raises(CommandError, match="--advertise-ip takes one IPv4 or IPv6 address"):
        ip_argument(address, "--advertise-ip")


def test_wildcard_address_is_advertised_as_the_hostname(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "box")
    for text in (":2379", "*:2379", "0.0.0.0:2379", "[::]:2379"):
        assert ListenAddress.parse(text, "--listen-client").url(Mode.OFF) == "http://box:2379"


def test_port_alone_listens_on_every_address() -> None:
    address = ListenAddress.parse(":0", "--listen-client")
    with bind(address.host, address.port) as listener:
        port = listener.getsockname()[1]
        for host in ("127.0.0.1", "::1") if socket.has_dualstack_ipv6() else ("127.0.0.1",):
            socket.create_connection((host, port), 5).close()


def test_every_serve_option_has_a_matching_environment_variable() -> None:
    """Every setting of `serve` can come from the environment, as a pod's manifest gives it."""
    for parameter in COMMANDS["serve"].params:  # type: ignore[attr-defined]
        if parameter.name != "help":
            flag = max(parameter.opts, key=len)
            assert parameter.envvar == "OARLOCK_" + flag.removeprefix("--").replace("-", "_").upper()


def test_option_with_two_variables_names_both_when_it_is_missing() -> None:
    names = ("OARLOCK_TOKEN_FILE", "OARLOCK_CLUSTER_TOKEN_FILE")
    option = next(p for p in COMMANDS["member list"].params if p.name == "token_file")  # type: ignore[attr-defined]
    assert option.get_error_hint().endswith(f"(env var: '{names[0]}' or '{names[1]}')")


def test_systemd_unit_names_only_settings_that_exist() -> None:
    """Nobody reads the unit until it fails on somebody's machine."""
    unit = Path(__file__).parents[3] / "node/packaging/oarlock.service"
    text = unit.read_text()
    known = {parameter.envvar for parameter in COMMANDS["serve"].params}  # type: ignore[attr-defined]
    named = set(re.findall(r"\bOARLOCK_[A-Z_]+", text))
    assert {"OARLOCK_DATA_DIR", "OARLOCK_CLUSTER_TOKEN_FILE"} <= named <= known
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.optionxform = str  # type: ignore[assignment, method-assign]  # configparser's own way to keep case
    parser.read_string(text)
    assert parser["Service"]["ExecStart"].split()[1:] == ["serve"]
    assert parser["Service"]["Type"] == "notify"
    assert int(parser["Service"]["TimeoutStopSec"]) > STOP_SECONDS


@pytest.mark.parametrize("names", ["bid,price", "get_*"])
def test_token_create_rejects_a_list_or_a_pattern_of_calls(names: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.cli.cluster.auth.connect", lambda *_: pytest.fail("the command sent a request"))
    code, output = run("token", "create", "web", "--call", names)
    assert code == 2
    assert "repeat --call for each name" in output
