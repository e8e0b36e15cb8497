"""Provides the base classes of the commands, which parse arguments and report errors as text or JSON.

An argument that starts with a dash must follow `--`. Otherwise, the typo in `put KEY --crate` would write the value
"--crate".

A connection option can come before or after the name of the command. If it is given in both places, the values must
be the same. For the values of options, see `parameters`.
"""

import contextlib
import re
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import pairwise, takewhile
from typing import Any, ClassVar

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup

from oarlock.cli.interrupts import raise_on_interrupt
from oarlock.cli.output import USAGE, CommandError, Output, fail
from oarlock.cli.parameters import adopt, given_connection_options
from oarlock.cli.redaction import redacted_usage
from oarlock.errors import CallError

BOOLEANS = ("true", "false")
_ANSWERS = (*BOOLEANS, "yes", "no", "y", "n", "on", "off", "1", "0")
_CONFIRMATIONS = {"--yes", "--force"}
_USES_CLIENT_PORT = "this command uses the client port, so it takes --endpoint and --token"
_USES_PEER_PORT = "this command uses the peer port, so it takes --peer and --token-file"
_AS_ARGUMENT = "if it is an argument, put -- before it"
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


class _Conventions:
    """The behavior that groups and commands share."""

    connection_options: ClassVar[Sequence[str]] = ()
    """In the root, the long names of the options that also apply to the commands. See `leading_option`."""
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

    def get_params(self, ctx: Any) -> list[Any]:
        return [*super().get_params(ctx), *(_root_connection_options(ctx) if ctx.parent is not None else ())]

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except typer.TyperException as e:
            _add_advice(e, _equivalent(_unknown_option(e), ctx.find_root().command.connection_options))
            raise

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        root = ctx.find_root()
        typed = " ".join((*ctx.command_path.removeprefix(root.command_path).split(), args[0]))
        if not ctx.resilient_parsing and (advice := root.command.advice_by_unknown_command.get(typed)):
            ctx.fail(f"No such command {args[0]!r}. {advice}.")
        return super().resolve_command(ctx, args)


class RootGroup(Group):
    """The root of a command tree. It redacts tokens from every usage error."""

    advice_by_unknown_command: ClassVar[Mapping[str, str]] = {}

    def make_context(self, *args: Any, **kwargs: Any) -> Any:
        self.params = [adopt(parameter) for parameter in self.params]  # Typer has added the options for completion.
        with _redact_errors(), _printing_help():
            return super().make_context(*args, **kwargs)

    def invoke(self, ctx: Any) -> Any:
        raise_on_interrupt()  # From here on, Typer turns a KeyboardInterrupt into the exit code 130.
        with _redact_errors():
            return super().invoke(ctx)


def leading_option(*names: str) -> Any:
    """Declares on the root a connection option that the commands declare too, so that it can precede their names."""
    return typer.Option(*names, hidden=True, expose_value=False)


def _root_connection_options(ctx: Any) -> list[Any]:
    root = ctx.find_root().command
    return [option for option in root.params if option.opts[0] in root.connection_options]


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
        inherited = [option for option in _root_connection_options(ctx) if not option.hidden] if connects else []
        return [*super().get_params(ctx), *inherited]

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:
            self._check_leading_options(ctx)
            if not self.wraps_command:
                self._check_flags(ctx, list(takewhile(lambda word: word != "--", args)))
        try:
            with _printing_help():
                return super().parse_args(ctx, list(args))
        except typer.TyperException as e:
            if unknown := _unknown_option(e):
                names = {name for parameter in self.get_params(ctx) for name in parameter.opts}
                advice = self._advice(unknown) or _equivalent(unknown, names)
                _add_advice(e, advice)
                if not advice and "--" not in args and self._arguments():
                    e.message += f"; {_AS_ARGUMENT}"
            raise

    def _check_leading_options(self, ctx: Any) -> None:
        """Raises a usage error if an option before the command's name would have no effect."""
        declared = {option.opts[0] for option in _root_connection_options(ctx) if option.hidden}
        for name in declared & given_connection_options(ctx).keys() - self._option_names():
            ctx.fail("; ".join(filter(None, (f"No such option: {name}", self._advice(name)))))

    def _check_flags(self, ctx: Any, words: Sequence[str]) -> None:
        """Raises a usage error for the mistakes with flags that the parser would accept, such as `--yes false`.

        The parser would set the flag, and take `false` as an argument. It rejects such a word itself only if the
        command has no optional argument.
        """
        options = [parameter for parameter in self.params if not isinstance(parameter, TyperArgument)]
        flags = {name for option in options if option.is_flag for name in (*option.opts, *option.secondary_opts)}
        with_value = {name for option in options for name in option.opts} - flags
        confirmations = flags & _CONFIRMATIONS
        checked = confirmations if all(argument.required for argument in self._arguments()) else {*flags, "--json"}
        for previous, word in pairwise(("", *words)):
            if previous in checked and word.lower() in (_ANSWERS if confirmations else BOOLEANS):
                ctx.fail(takes_no_value(previous, word))
            if confirmations and previous in with_value and word in flags:  # An example is `--token $UNSET --dry-run`.
                ctx.fail(f"{previous} needs a value, but the flag {word} follows it")
            if word.startswith("-h") and word != "-h" and previous not in with_value:  # It would print the help.
                ctx.fail(f"No such option: {word}; {_AS_ARGUMENT}")

    def _arguments(self) -> list[Any]:
        return [parameter for parameter in self.params if isinstance(parameter, TyperArgument)]

    def _option_names(self) -> set[str]:
        return {name for parameter in self.params for name in parameter.opts}

    def _advice(self, unknown: str) -> str:
        names = self._option_names()
        if "-e" in names and unknown in ("-p", "--peer", "--token-file"):
            return _USES_CLIENT_PORT
        if "--peer" in names and unknown in ("-e", "--endpoint", "--token"):
            return _USES_PEER_PORT
        return _ADVICE_BY_COMMAND.get(f"{self.name} {unknown}", "")


def takes_no_value(flag: str, word: str) -> str:
    return f"{flag} takes no value: give the flag alone, or omit it. If {word!r} is an argument, put it before the flag"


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


def _wants_json(args: Sequence[str]) -> bool:
    """Guesses whether JSON output was requested, for arguments that could not be parsed."""
    return bool(re.search(r"(^|\n)(--json|(-o|--output)[\n=]?json)(\n|$)", "\n".join(args)))
