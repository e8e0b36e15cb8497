"""Bundles the threads in which a member runs a user's code, so that a simulation can replace them, like `Host`."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from oarlock.runtime.custom.commands.command_thread import CommandThread
from oarlock.runtime.custom.queries.threads import QueryThreads


@dataclass(frozen=True, slots=True)
class UserThreads:
    commands: Callable[[asyncio.AbstractEventLoop, Callable[[], None]], CommandThread] = CommandThread
    queries: type[QueryThreads] = QueryThreads
