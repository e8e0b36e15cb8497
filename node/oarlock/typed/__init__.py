"""Defines custom state machines as Python classes with typed tables, commands and queries.

Subclass `Machine`, declare its state with `Table`, `Value` and `Index`, and mark its methods with `@command` or
`@query`.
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
