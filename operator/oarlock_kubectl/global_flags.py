"""Handles kubectl's global flags, such as `--as`. Every command accepts them and passes them on to kubectl."""

import re
from collections.abc import Collection, Mapping, Sequence
from contextvars import ContextVar
from itertools import pairwise
from typing import Any, ClassVar

from oarlock.cli.command_base import BOOLEANS, RootGroup, takes_no_value

WITH_VALUE = (
    *("--as", "--as-group", "--as-uid", "--as-user-extra", "--user", "--token", "--client-certificate", "--client-key"),
    *(
        "--cluster",
        "--server",
        "-s",
        "--certificate-authority",
        "--tls-server-name",
        "--request-timeout",
        "--cache-dir",
    ),
)
SWITCHES = ("--insecure-skip-tls-verify", "--disable-compression", "--match-server-version")
HELP = "Every command also accepts kubectl's connection flags, such as --as, --user, --server and --token."
_UNIT_SECONDS = {"": 1.0, "s": 1.0, "ms": 0.001, "m": 60.0, "h": 3600.0}

GIVEN_FLAGS: ContextVar[tuple[str, ...]] = ContextVar("global_flags", default=())


class RootWithGlobalFlags(RootGroup):
    """The root command. It removes kubectl's global flags from the arguments, and stores them in `GIVEN_FLAGS`."""

    connection_options: ClassVar[Sequence[str]] = ("--namespace", "--context", "--kubeconfig")
    advice_by_unknown_command: ClassVar[Mapping[str, str]] = dict.fromkeys(
        ("top", "health", "get", "describe"), "To see the cluster's health, run `kubectl raft status`"
    )

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options: list[Any] = [parameter for command in self.commands.values() for parameter in command.params]
        own = {name for option in options if not getattr(option, "is_flag", True) for name in option.opts}
        for flag, word in pairwise(args):
            if flag in SWITCHES and word.lower() in BOOLEANS:
                ctx.fail(takes_no_value(flag, word))
        flags, rest = split_global_flags(args, own)
        token = GIVEN_FLAGS.set(flags)
        ctx.call_on_close(lambda: GIVEN_FLAGS.reset(token))
        return super().parse_args(ctx, rest)


def split_global_flags(words: Sequence[str], own: Collection[str] = ()) -> tuple[tuple[str, ...], list[str]]:
    """Returns the global flags as `--name=value`, and the remaining arguments.

    `own` lists the plugin's own options that take a value. Their values are never treated as global flags.
    """
    flags, rest, left = [], [], list(words)
    while left and left[0] != "--":
        word = left.pop(0)
        if word in WITH_VALUE and left:
            flags.append(f"{word}={left.pop(0)}")
        elif word in SWITCHES or ("=" in word and word.partition("=")[0] in (*WITH_VALUE, *SWITCHES)):
            flags.append(word)
        else:
            rest += [word, left.pop(0)] if word in own and left else [word]
    return tuple(flags), rest + left


def parse_request_timeout(flags: Sequence[str]) -> float:
    """Returns the value of `--request-timeout`, or 0 if it is absent."""
    last = dict(flag.partition("=")[::2] for flag in flags).get("--request-timeout", "")
    return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in re.findall(r"(\d+(?:\.\d+)?)(ms|[smh]?)", last))
