"""Defines custom state machines as Python classes with typed tables, commands and queries.

Subclass `Machine`, declare its state with `Table`, `Value` and `Index`, and mark its methods with `@command` or
`@query`. `TypedMachine` adapts such a class to the `StateMachine` interface that a member runs. On the leader,
`TypedExecutor` runs each command, and encodes its result and its changed rows for the log. On every member,
`TypedSession` then writes those rows. Values, index entries and timers are rows too, so they change atomically with a
command and are part of every backup. Before cluster version 3, every member executes each call instead (see `legacy`).

Invariants:
* From cluster version 3 on, applying an entry runs no user code, so a nondeterministic command cannot make members
  diverge. See safety rule 40 (execution on the leader).
* A command's changes take effect only if the state is still the state that the command read.
* A command that raises an exception changes nothing. Each command gets a new instance of the class.
* Rows are stored in the form of the active class version, even if the leader already runs a newer class. See safety
  rule 34 (mixed versions).
"""

from oarlock.typed.adapter import TypedMachine
from oarlock.typed.calls import command, query
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine
from oarlock.typed.indexes.index import Index
from oarlock.typed.pages import Page
from oarlock.typed.tables import Table, Value
from oarlock.typed.timers import Retry

__all__ = ["Context", "Index", "Machine", "Page", "Retry", "Table", "TypedMachine", "Value", "command", "query"]
