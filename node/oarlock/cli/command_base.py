"""Provides the base classes of the commands, which parse arguments and report errors as text or JSON.

If a word starts with a dash but cannot be an option, it is treated as an argument, as in `put KEY -1`. A word that
looks like an option is accepted as an argument only after `--`. Without this restriction, the typo in `put KEY --crate`
would write the value "--crate".

A connection option may stand before or after the name of the command. For the values of options, see `parameters`.
"""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup

from oarlock.cli.flag_values import check_flag_values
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
        return super().parse_args(ctx, self._in_standard_order(args))

    def invoke(self, ctx: Any) -> Any:
        raise_on_interrupt()  # From here on, Typer turns a KeyboardInterrupt into the exit code 130.
        with _redact_errors():
            return super().invoke(ctx)

    def _in_standard_order(self, args: Sequence[str]) -> list[str]:
        """Moves the root's own connection options to the front, and the others behind the command's full name.

        They get their long names, because a short name such as `-p` has a different meaning in some commands.
        """
        own = {name for parameter in self.params for name in parameter.opts}
        front: list[str] = []
        moved: list[str] = []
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
            name, equals, value = rest[0].partition("=") if rest[0][:2] == "--" else (rest[0][:2], *[rest[0][2:]] * 2)
            if name not in self.connection_options or not (equals or rest[1:]):
                return [*front, *path, *rest]  # The group reports the error, or prints its help.
            value, rest = (value, rest[1:]) if equals else (rest[1], rest[2:])
            (front if name in own else moved).append(f"{self.connection_options[name]}={value}")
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
        try:
            if not ctx.resilient_parsing:
                self._check_flag_values(ctx, args)
            with _printing_help():
                return super().parse_args(ctx, list(args))
        except typer.TyperException as e:
            if e.message.startswith("No such option") and (advice := self._advice(getattr(e, "option_name", ""))):
                e.message += f"; {advice}"
            raise

    def _check_flag_values(self, ctx: Any, args: Sequence[str]) -> None:
        parameters = self.get_params(ctx)
        names = {name for p in parameters if not getattr(p, "is_flag", True) for name in p.opts}
        with_value = names | {_OTHER_SPELLINGS[name] for name in names & _OTHER_SPELLINGS.keys()}
        flags = {name for p in self.params if getattr(p, "is_flag", False) for name in (*p.opts, *p.secondary_opts)}
        arguments = [p for p in parameters if isinstance(p, TyperArgument)]
        words = [_GUARD if _NO_OPTION.match(word) else word for word in args]
        check_flag_values(ctx, words, flags | {"--json"}, with_value, arguments, wraps_command=self.wraps_command)

    def _option_names(self) -> set[str]:
        return {name for parameter in self.params for name in parameter.opts}

    def _advice(self, unknown: str) -> str:
        names = self._option_names()
        if "-e" in names and unknown in ("-p", "--peer", "--peers", "--token-file"):
            return _USES_CLIENT_PORT
        if "--peer" in names and unknown in ("-e", "--endpoint", "--endpoints", "--token"):
            return _USES_PEER_PORT
        if self.name == "get" and unknown == "--prefix":
            return "to read the keys with a prefix, use `oarlock list PREFIX`"
        takes_arguments = any(isinstance(parameter, TyperArgument) for parameter in self.params)
        return "to pass it as a value, put -- before it" if takes_arguments else ""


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
