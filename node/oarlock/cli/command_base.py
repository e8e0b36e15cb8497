"""Provides the base classes of the commands, which parse arguments and report errors as text or JSON.

If a word starts with a dash but cannot be an option, it is treated as an argument, as in `put KEY -1`. A word that
looks like an option is accepted as an argument only after `--`. Without this restriction, the typo in `put KEY --crate`
would write the value "--crate".

A connection option can come before or after the name of the command. If it is given in both places, the values must
be the same. For the values of options, see `parameters`.
"""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, ClassVar

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup

from oarlock.cli.flag_values import Line, check_flag_values, check_value, read_line, split_option
from oarlock.cli.interrupts import raise_on_interrupt
from oarlock.cli.output import USAGE, CommandError, Output, fail
from oarlock.cli.parameters import adopt
from oarlock.cli.redaction import redacted_usage
from oarlock.errors import CallError

_NO_OPTION = re.compile(r"-[^-A-Za-z]|--[^A-Za-z]|-h.", re.DOTALL)
_GUARD = "\0"  # This prefix hides the dash from the parser. A real argument cannot contain a NUL.
_OTHER_SPELLINGS = {"--endpoint": "--endpoints", "--peer": "--peers", "--peers": "--peer"}
_USES_CLIENT_PORT = "this command uses the client port, so it takes --endpoint and --token"
_USES_PEER_PORT = "this command uses the peer port, so it takes --peer and --token-file"
# Maps an option of etcdctl or of a similar tool to its equivalents. An error suggests the first that the command has.
_EQUIVALENTS = {
    "--cacert": ("--ca-file",),
    "--cert": ("--cert-file",),
    "--key": ("--key-file",),
    "--rev": ("--revision",),
    "--count-only": ("--count",),
    "--consistency": ("--stale",),
    "-y": ("--yes",),
    **dict.fromkeys(("--user", "--password"), ("--token",)),
    **dict.fromkeys(("-w", "--write-out"), ("--output",)),
    **dict.fromkeys(("--timeout", "--command-timeout"), ("--timeout", "--wait")),
}
_ADVICE_BY_COMMAND = {
    **dict.fromkeys(
        ("get --prefix", "get --keys-only", "get --count-only", "get --limit"),
        "to read the keys with a prefix, use `oarlock list PREFIX`",
    ),
    "get --print-value-only": "omit it, because the command prints only the value",
    **dict.fromkeys(("txn -f", "txn --file"), "give the file as an argument: `oarlock txn FILE`"),
    **dict.fromkeys(("watch --rev", "watch --revision"), "use --from"),
}
_LEADING = "oarlock.leading_options"  # The key in `ctx.meta` of the options that precede the command's name.

_Leading = list[tuple[int, str, str]]
"""For each option, the number of command names before it, its long name, and its value."""


class _Conventions:
    """The behavior that groups and commands share."""

    params: list[Any]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params = [adopt(parameter) for parameter in self.params]

    def get_help_option(self, ctx: Any) -> Any:
        option = super().get_help_option(ctx)  # type: ignore[misc]
        if option is not None:
            option.default = False  # Typer would import pydantic to convert None.
        return option

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Prints the page itself, as Typer's method does. Typer relies on that for a group without arguments."""
        from oarlock.cli.help_page import help_page

        typer.echo(help_page(self, ctx))


class Group(_Conventions, TyperGroup):
    """The base class for groups of commands."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except typer.TyperException as e:
            _add_advice(e, _equivalent(_unknown_option(e), _connection_options(ctx)))
            raise

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        root = ctx.find_root()
        typed = " ".join((*ctx.command_path.removeprefix(root.command_path).split(), args[0]))
        if not ctx.resilient_parsing and (advice := root.command.advice_by_unknown_command.get(typed)):
            ctx.fail(f"No such command {args[0]!r}. {advice}.")
        return super().resolve_command(ctx, args)


class RootGroup(Group):
    """The root of a command tree. It redacts tokens from every usage error."""

    connection_options: ClassVar[Mapping[str, str]] = {}
    """Maps each spelling of an option that may precede the command's name to its long name. Each takes a value."""
    advice_by_unknown_command: ClassVar[Mapping[str, str]] = {}

    def make_context(self, *args: Any, **kwargs: Any) -> Any:
        self.params = [adopt(parameter) for parameter in self.params]  # Typer has added the options for completion.
        with _redact_errors(), _printing_help():
            return super().make_context(*args, **kwargs)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, self._in_standard_order(ctx, args))

    def invoke(self, ctx: Any) -> Any:
        raise_on_interrupt()  # From here on, Typer turns a KeyboardInterrupt into the exit code 130.
        with _redact_errors():
            return super().invoke(ctx)

    def _in_standard_order(self, ctx: Any, args: Sequence[str]) -> list[str]:
        """Moves the root's own connection options to the front, and the others behind the command's full name.

        They get their long names, because a short name such as `-p` has a different meaning in some commands.
        """
        own = {name for parameter in self.params for name in parameter.opts}
        front: list[str] = []
        moved: list[str] = []
        leading: _Leading = []
        path, rest = [], list(args)
        command: Any = self
        while rest and isinstance(command, TyperGroup):
            if rest[0] == "--":
                del rest[0]
                continue
            if rest[0] in command.commands:
                command = command.commands[rest[0]]
                path.append(rest.pop(0))
                continue
            name, value = split_option(rest[0])
            if name not in self.connection_options or (value is None and not rest[1:]):
                return [*front, *path, *rest]  # The group reports the error, or prints its help.
            del rest[0]
            if value is None:
                value = rest.pop(0)
                if not ctx.resilient_parsing:
                    check_value(ctx, name, value, self.connection_options)
            leading.append((len(path), self.connection_options[name], value))
            (front if name in own else moved).append(f"{self.connection_options[name]}={value}")
        ctx.meta[_LEADING] = leading, len(moved)
        return [*front, *path, *([] if isinstance(command, TyperGroup) else moved), *rest]


@contextlib.contextmanager
def _redact_errors() -> Iterator[None]:
    try:
        yield
    except typer.TyperException as e:
        e.message = redacted_usage(e.message)
        raise


@contextlib.contextmanager
def _printing_help() -> Iterator[None]:
    """Reports an error if the output of `--help` or `--version` cannot be written, for example to a full disk.

    These options print their output while the arguments are being parsed.
    """
    try:
        yield
    except BrokenPipeError:
        raise  # Typer exits silently.
    except OSError as e:
        sys.stdout = None  # Python would otherwise flush it again at exit.
        fail(CommandError(f"stdout cannot be written: {e.strerror}"))


class Command(_Conventions, TyperCommand):
    """The base class for all commands."""

    wraps_command = False  # True if the last argument is another command, with options of its own.

    def get_params(self, ctx: Any) -> list[Any]:
        """A command that connects to a member also has the root's connection options, such as `--ca-file`."""
        connects = ctx.parent is not None and {"-e", "--peer"} & self._option_names()
        root = ctx.find_root().command
        inherited = [option for option in root.params if option.opts[0] in root.connection_options] if connects else []
        return [*super().get_params(ctx), *inherited]

    def make_parser(self, ctx: Any) -> Any:
        parser = super().make_parser(ctx)
        for option in self.params:
            if option.multiple and (spellings := [_OTHER_SPELLINGS[n] for n in option.opts if n in _OTHER_SPELLINGS]):
                parser.add_option(option, spellings, dest=option.name, action="append")
        return parser

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        line = Line([], []) if ctx.resilient_parsing else self._checked_line(ctx, args)
        try:
            with _printing_help():
                return super().parse_args(ctx, list(args))
        except typer.TyperException as e:
            if unknown := _unknown_option(e):
                names = {name for parameter in self.get_params(ctx) for name in parameter.opts}
                advice = self._advice(unknown) or _equivalent(unknown, names)
                _add_advice(e, advice)
                arguments = sum(isinstance(parameter, TyperArgument) for parameter in self.params)
                if not advice and "--" not in args and len(line.arguments) < arguments:
                    e.message += "; to pass it as a value, put -- before it"
            elif e.message.startswith("Got unexpected extra") and _has_separate_urls(ctx, line):
                e.message += "; to give several URLs, separate them with commas and no spaces"
            raise

    def _checked_line(self, ctx: Any, args: Sequence[str]) -> Line:
        """Raises a usage error for the mistakes that the parser would accept."""
        parameters = self.get_params(ctx)
        names = {name for p in parameters if not getattr(p, "is_flag", True) for name in p.opts}
        with_value = names | {_OTHER_SPELLINGS[name] for name in names & _OTHER_SPELLINGS.keys()}
        flags = {name for p in parameters if getattr(p, "is_flag", False) for name in (*p.opts, *p.secondary_opts)}
        flags.add("--json")
        arguments = [p for p in parameters if isinstance(p, TyperArgument)]
        leading, moved_count = ctx.meta.get(_LEADING, ([], 0))
        words = [_GUARD + word if _NO_OPTION.match(word) else word for word in args[moved_count:]]
        line = read_line(ctx, words, flags, with_value, len(arguments) if self.wraps_command else None)
        check_flag_values(ctx, line, flags, arguments)
        if leading:
            _check_positions(ctx, leading, line)
        return line

    def _option_names(self) -> set[str]:
        return {name for parameter in self.params for name in parameter.opts}

    def _advice(self, unknown: str) -> str:
        names = self._option_names()
        if "-e" in names and unknown in ("-p", "--peer", "--peers", "--token-file"):
            return _USES_CLIENT_PORT
        if "--peer" in names and unknown in ("-e", "--endpoint", "--endpoints", "--token"):
            return _USES_PEER_PORT
        return _ADVICE_BY_COMMAND.get(f"{self.name} {unknown}", "")


def _connection_options(ctx: Any) -> Mapping[str, str]:
    return getattr(ctx.find_root().command, "connection_options", {})


def _check_positions(ctx: Any, leading: _Leading, line: Line) -> None:
    """Raises a usage error if a connection option has different values in two positions. It never shows a value."""
    long_names = _connection_options(ctx)
    trailing = [(-1, long_names[name], _remove_guards(value)) for name, value in line.options if name in long_names]
    given: dict[str, dict[int, set[str]]] = {}
    for position, name, value in (*leading, *trailing):
        values = value.split(",") if name in _OTHER_SPELLINGS else [value]
        given.setdefault(name, {}).setdefault(position, set()).update(values)
    for name, by_position in given.items():
        if len({frozenset(values) for values in by_position.values()}) > 1:
            ctx.fail(f"{name} is given before and after the command's name, with different values: give it only once")


def _has_separate_urls(ctx: Any, line: Line) -> bool:
    """Guesses whether the line has a list of URLs with spaces, as in `--peer A B C`."""
    long_names = _connection_options(ctx)
    has_list = any(long_names.get(name) in _OTHER_SPELLINGS for name, _ in line.options)
    takes_arguments = any(isinstance(parameter, TyperArgument) for parameter in ctx.command.params)
    return has_list and (not takes_arguments or any(":" in word for _, word in line.arguments))


def _unknown_option(error: typer.TyperException) -> str:
    return getattr(error, "option_name", "") if error.message.startswith("No such option") else ""


def _equivalent(unknown: str, names: Collection[str]) -> str:
    return next((f"use {name}" for name in _EQUIVALENTS.get(unknown, ()) if name in names), "")


def _add_advice(error: Any, advice: str) -> None:
    """Replaces the parser's suggestions, which rest only on similar spelling."""
    if advice:
        error.message += f"; {advice}"
        error.possibilities = None


class OutputCommand(Command):
    """The base class for commands that have an `output` option (`options.OutputOption`)."""

    def make_parser(self, ctx: Any) -> Any:
        parser: Any = super().make_parser(ctx)
        output = next(p for p in self.params if p.name == "output")
        parser.add_option(output, ["--json"], dest="output", action="store_const", const=Output.JSON.value)
        parse = parser.parse_args

        def guarded(args: list[str]) -> tuple[dict[str, Any], Any, Any]:
            values, rest, order = parse([_GUARD + a if _NO_OPTION.match(a) else a for a in args])
            return {name: _remove_guards(value) for name, value in values.items()}, _remove_guards(rest), order

        parser.parse_args = guarded
        return parser

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except typer.TyperException as e:
            if _wants_json(args):
                e.message = redacted_usage(e.message)
                fail(CommandError(e.format_message(), USAGE), Output.JSON)
            raise

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except CallError as e:
            fail(e, ctx.params["output"])


def is_on_command_line(context: typer.Context, parameter: str) -> bool:
    source = context.get_parameter_source(parameter)
    return source is not None and source.name == "COMMANDLINE"


def _remove_guards(value: Any) -> Any:
    if isinstance(value, str):
        return value.removeprefix(_GUARD)
    return [_remove_guards(item) for item in value] if isinstance(value, list) else value


def _wants_json(args: Sequence[str]) -> bool:
    """Guesses whether JSON output was requested, for arguments that could not be parsed."""
    return bool(re.search(r"(^|\n)(--json|(-o|--output)[\n=]?json)(\n|$)", "\n".join(args)))
