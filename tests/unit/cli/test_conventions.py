"""Every command of `oarlock` and `kubectl raft` takes flags, durations and connection options in the same forms.

The tests walk over the real command trees. A command only records its parsed parameters, so nothing is sent.
"""

import contextlib
import io
import os
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
import typer
from typer.core import TyperArgument

from oarlock.cli.app import build_app
from oarlock.cli.connections import split_endpoints
from oarlock_kubectl.app import app as kubectl_app
from oarlock_kubectl.global_flags import SWITCHES

TLS_VARIABLES = {"--ca-file": "OARLOCK_CA_FILE", "--cert-file": "OARLOCK_CERT_FILE", "--key-file": "OARLOCK_KEY_FILE"}
SPELLINGS = [
    ("-e", "--endpoint"),
    ("-p", "--peer"),
    ("--token",),
    ("--token-file",),
    ("-n", "--namespace"),
    ("--context",),
    ("--kubeconfig",),
]
# The names that a duration is likely to have. `--since`, `--until` and `--time` are points in time.
DURATION_NAME = re.compile(r"(ttl|wait|timeout|interval|seconds|-ms|^--keep)$")


class Command(NamedTuple):
    root: Any
    path: tuple[str, ...]
    command: Any

    def __repr__(self) -> str:
        return " ".join((self.root.name, *self.path))

    @property
    def options(self) -> list[Any]:
        return [one for one in self.command.params if not isinstance(one, TyperArgument)]

    @property
    def required(self) -> list[str]:
        """Valid values for the required options and arguments."""
        values = {"ttl": "5", "source": "."}
        options = [f"{one.opts[0]}=x" for one in self.options if one.required]
        arguments = [one for one in self.command.params if isinstance(one, TyperArgument) and one.required]
        return options + [values.get(one.name, "x") for one in arguments]

    def parse(self, *words: str) -> dict[str, Any]:
        return self.parse_line(*self.path, *words)

    def parse_line(self, *words: str) -> dict[str, Any]:
        result = self.root.main(list(words), self.root.name, standalone_mode=False)
        if not isinstance(result, dict):  # With --json, the command has printed the error itself.
            raise typer.BadParameter(f"exit code {result}")
        return result

    def help(self) -> str:
        with contextlib.redirect_stdout(io.StringIO()) as page:
            self.root.main([*self.path, "--help"], self.root.name, standalone_mode=False)
        return page.getvalue()


def walk(root: Any, command: Any, *path: str) -> Iterator[Command]:
    yield Command(root, path, command)
    for name, child in getattr(command, "commands", {}).items():
        yield from walk(root, child, *path, name)


OARLOCK, KUBECTL = (typer.main.get_command(app) for app in (build_app(), kubectl_app))
EVERYTHING = [*walk(OARLOCK, OARLOCK), *walk(KUBECTL, KUBECTL)]
COMMANDS = [one for one in EVERYTHING if not hasattr(one.command, "commands")]
BY_NAME = {repr(one): one for one in EVERYTHING}
for _one in COMMANDS:
    _one.command.callback = dict


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    for variable in TLS_VARIABLES.values():
        monkeypatch.setenv(variable, "")  # This also undoes what an option exports.


def flags_of(one: Command) -> list[str]:
    names = [name for option in one.options if option.is_flag for name in (*option.opts, *option.secondary_opts)]
    return names + ["--json"] * any(option.name == "output" for option in one.options)


def test_help_shows_a_placeholder_exactly_for_the_options_that_take_a_value() -> None:
    for one in EVERYTHING:
        page = one.help()
        assert not re.search(r"<(bool|str|int|float|list|path)", page), one
        for option in (option for option in one.options if not option.hidden):
            name = max(option.secondary_opts or option.opts, key=len)
            shown = re.search(rf"^  (?:-\w, |\S+ / )?{name}(?: (\S+))?(?:  |$)", page, re.MULTILINE)
            assert shown, (one, name)
            assert bool(shown[1]) != option.is_flag, (one, name)
            assert re.fullmatch(r"[A-Z:]*|\w+(\|\w+)+", shown[1] or ""), (one, name)


def test_help_groups_the_commands() -> None:
    sections = re.findall(r"^(\w.*):\n((?:  .*\n)+)", BY_NAME["oarlock"].help(), re.MULTILINE)
    groups = [names for _, rows in sections if (names := re.findall(r"^  (\w+)", rows, re.MULTILINE))]
    assert sorted(name for group in groups for name in group) == sorted(OARLOCK.commands)
    assert max(map(len, groups)) <= 8


@pytest.mark.parametrize("word", ["true", "False"])
def test_no_flag_is_silently_followed_by_a_boolean(word: str, capsys: pytest.CaptureFixture[str]) -> None:
    for one in COMMANDS:
        if one.path in (("lock",), ("elect",)):  # There, any number of words belong to the wrapped command.
            continue
        for flag in flags_of(one) + list(SWITCHES) * (one.root is KUBECTL):
            for line in ((flag, word, *one.required), (*one.required, flag, word)):
                with pytest.raises(typer.TyperException) as raised:
                    one.parse(*line)
                message = raised.value.message + capsys.readouterr().err
                assert re.search(f"{flag} takes no value|extra argument|'{word}'", message), (
                    one,
                    line,
                )


@pytest.mark.parametrize("word", ["false", "no", "0"])
def test_a_confirmation_with_a_value_never_confirms(word: str) -> None:
    confirming = [(one, flag) for one in COMMANDS for flag in ("--yes", "--force") if flag in flags_of(one)]
    assert len(confirming) >= 7
    for one, flag in confirming:
        for line in ((flag, word), (*one.required, flag, word), (*one.required, f"{flag}={word}")):
            with pytest.raises(typer.TyperException, match=r"takes? (no|a) value"):
                one.parse(*line)


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("put k true --create", "value", "true"),
        ("put --create k false", "value", "false"),
        ("put k --create -- false", "value", "false"),
        ("get --stale true", "key", "true"),
        ("list no --count", "prefix", "no"),
        ("watch --prefix 1", "key", "1"),
        ("delete --idempotent 1", "key", "1"),
        ("put k --create 0", "value", "0"),
        ("undo cfg/ --values -- no", "prefixes", ("cfg/", "no")),
        ("list -kn 5 true", "prefix", "true"),
        ("list --token=--count true", "prefix", "true"),
        ("lock n --json true", "command", ["true"]),
        ("lock n program --json true --ca-file y", "command", ["program", "--json", "true", "--ca-file", "y"]),
    ],
)
def test_a_boolean_can_still_be_data(line: str, name: str, value: object, capsys: pytest.CaptureFixture[str]) -> None:
    assert BY_NAME["oarlock"].parse(*line.split())[name] == value
    assert (capsys.readouterr().err, os.environ["OARLOCK_CA_FILE"]) == ("", "")


@pytest.mark.parametrize("word", ["no", "Y", "off", "0"])
def test_an_answer_after_a_flag_is_never_taken_as_a_prefix_to_change(word: str) -> None:
    for name in ("undo", "delete"):
        one = BY_NAME[f"oarlock {name}"]
        for flag in flags_of(one):
            lines = [("cfg/", flag, word), (flag, word, "cfg/")]
            for line in lines + [(flag, word)] * (not one.required):
                with pytest.raises(typer.TyperException, match=f"{flag} takes no value|extra argument|exit code 2"):
                    one.parse(*line)


def test_an_option_never_swallows_a_flag_of_a_command_that_asks_for_confirmation() -> None:
    for one in (one for one in COMMANDS if {"--yes", "--force"} & set(flags_of(one))):
        for name in (option.opts[0] for option in one.options if not option.is_flag):
            for flag in set(flags_of(one)) - {"--json"}:
                with pytest.raises(typer.TyperException, match=f"{name} needs a value"):
                    one.parse(name, flag, *one.required)
    parse = BY_NAME["oarlock"].parse
    assert parse("put", "k", "v", "--idempotency-key=--create")["idempotency_key"] == "--create"
    assert parse("put", "k", "v", "--idempotency-key", "--other")["idempotency_key"] == "--other"
    assert parse("-e", "a:1", "lock", "n", "x", "--ttl", "--wait", "-e", "b:1")["endpoint"] == ["a:1"]


@pytest.mark.parametrize(
    "line",
    [
        "oarlock -e a:1 delete app/ --prefix --yes -e {}:1",
        "oarlock --endpoint=a:1 list -ke{}:1",
        "oarlock --token a get k --token={}",
        "oarlock --ca-file a get k --ca-file {}",
        "oarlock -p a:1 member --peer {}:1 list --token-file x",
        "oarlock -e c:1 -e a:1 lock n -e c:1 -e {}:1 program",
        "raft -n a status --namespace {}",
    ],
)
def test_a_connection_option_in_two_positions_needs_the_same_value(line: str) -> None:
    root, _, words = line.partition(" ")
    BY_NAME[root].parse(*words.format("a").split())
    with pytest.raises(typer.TyperException, match="with different values"):
        BY_NAME[root].parse(*words.format("b").split())


def test_every_duration_takes_a_number_or_units() -> None:
    durations = [(one, o) for one in COMMANDS for o in one.options if DURATION_NAME.search(o.opts[0])]
    assert len(durations) >= 40
    for one, option in durations:
        name, per_second = option.opts[0], 1000 if option.opts[0].endswith("-ms") else 1
        seconds = {"--keep": 7200, "--keep-history-seconds": 7200}.get(name, 6)
        for text in (f"{seconds * per_second}", f"{seconds}s", f"{seconds * 1000}ms", f"{seconds / 60:g} minutes"):
            assert one.parse(f"{name}={text}", *one.required)[option.name] == seconds * per_second, (one, name, text)
        for text in ("", "soon", "5x", "1M", "nan", "-1", "-inf"):
            with pytest.raises(typer.BadParameter, match="duration"):
                one.parse(f"{name}={text}", *one.required)
        assert f"{name} DURATION" in one.help()


def test_durations_keep_their_limits_and_their_earlier_forms() -> None:
    parse = BY_NAME["oarlock"].parse
    assert parse("lease", "grant", "1h30m")["ttl"] == parse("lease", "grant", "5.4e3")["ttl"] == 5400
    assert parse("lock", "--wait=inf", "n", "true")["wait"] == float("inf")
    assert parse("token", "create", "t", "--ttl=36500d")["ttl"] == 36_500 * 86_400
    assert parse("archive", "run", "x", "--token-file=x")["keep"] == 7 * 86_400
    for line, message in {
        "put k v --ttl=inf": "finite",
        "put k v --ttl=500ms": "at least 1s",
        "top --seconds=2m": "at most 1m",
        "top --seconds=2500ms": "whole number of seconds",
        "archive run x --token-file=x --keep=30": "30d for days",
    }.items():
        with pytest.raises(typer.BadParameter, match=message):
            parse(*line.split())


def test_connection_options_work_in_every_spelling_and_position() -> None:
    checked = 0
    for one in COMMANDS:
        for spellings in SPELLINGS:
            option = next((o for o in one.options if any(n in spellings for n in o.opts if n[1] == "-")), None)
            if option is None or (one.root is KUBECTL and "-e" in spellings):  # That is the endpoint of S3.
                continue
            required = [word for word in one.required if not word.startswith(f"{option.opts[0]}=")]
            expected = one.parse(option.opts[0], "host:1", *required)
            assert "host:1" in str(expected[option.name])
            for name in spellings:
                for given in ((name, "host:1"), (f"{name}=host:1" if name[1] == "-" else f"{name}host:1",)):
                    for at in range(len(one.path) + 1):
                        assert one.parse_line(*one.path[:at], *given, *one.path[at:], *required) == expected, one
            checked += 1
    assert checked > 100
    assert BY_NAME["oarlock"].parse("-e", "host:1", "--", "get", "k")["endpoint"] == ["host:1"]


def test_tls_options_work_in_every_position() -> None:
    for one in COMMANDS:
        if any({"-e", "--peer"} & set(option.opts) for option in one.options):
            for at in range(len(one.path) + 1):
                given = [word for name in TLS_VARIABLES for word in (name, f"{one} {at} {name}")]
                one.parse_line(*one.path[:at], *given, *one.path[at:], *one.required)
                assert [os.environ[variable] for variable in TLS_VARIABLES.values()] == given[1::2]


def test_host_and_port_use_tls_if_a_ca_or_a_certificate_is_given(monkeypatch: pytest.MonkeyPatch) -> None:
    assert split_endpoints(["a:1, [::1]:2", "https://b"]) == ["http://a:1", "http://[::1]:2", "https://b"]
    for variable in ("OARLOCK_CA_FILE", "OARLOCK_CERT_FILE"):
        with monkeypatch.context() as patch:
            patch.setenv(variable, "file.pem")
            assert split_endpoints(["a:1,http://b:2"]) == ["https://a:1", "http://b:2"]


@pytest.mark.parametrize("name", ["list", "watch", "history", "delete", "diff", "undo", "usage"])
def test_every_command_that_selects_keys_accepts_the_prefix_flag(name: str) -> None:
    parse = BY_NAME[f"oarlock {name}"].parse
    assert parse("app/", "--prefix") == parse("--prefix", "app/")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("restore", "cluster bootstrap --from"),
        ("snapshot restore file", "cluster bootstrap --from"),
        ("archive restore", "cluster bootstrap --archive"),
        ("status", "oarlock top"),
        ("-e a:1 set k v", "oarlock put"),
        ("get app/ --prefix", "oarlock list"),
        ("member list -e a:1", "takes --peer"),
        ("-p a:1 watch", "takes --endpoint"),
        ("delete app/ --prefix -y", "use --yes$"),
        ("lock l --timeout 5s -- true", "use --wait$"),
        ("txn -f t.json", "oarlock txn FILE"),
        ("watch cfg/ --rev 1", "use --from"),
        ("get k --rev=1", "use --revision$"),
        ("get k --cacert ca.pem", "use --ca-file$"),
        ("--cacert ca.pem get k", "use --ca-file$"),
        ("get k -w json", "use --output$"),
        ("lease list --unheard-of", "option: --unheard-of$"),
        ("-e a:1 serve", "No such option: --endpoint$"),
    ],
)
def test_a_likely_mistake_names_the_right_command_or_option(line: str, advice: str) -> None:
    with pytest.raises(typer.TyperException, match=advice) as raised:
        BY_NAME["oarlock"].parse(*line.split())
    assert not re.search("put -- before it|--cert-file", raised.value.format_message())


def test_help_for_txn_explains_how_to_detect_a_failed_comparison() -> None:
    assert "the exit code is 1, or 4" in " ".join(BY_NAME["oarlock txn"].help().split())


@pytest.mark.parametrize("name", ["snapshot", "snapshot save", "archive"])
def test_help_for_backups_leads_to_the_restore(name: str) -> None:
    assert "oarlock cluster bootstrap" in " ".join(BY_NAME[f"oarlock {name}"].help().split())
