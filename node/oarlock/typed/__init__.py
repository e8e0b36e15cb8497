"""Defines custom state machines as Python classes with typed tables, commands and queries.

Subclass `Machine`, declare its state with `Table` and `Value`, and mark its methods with `@command` or `@query`.
"""

from oarlock.typed.adapter import TypedMachine
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine, command, query
from oarlock.typed.tables import Table, Value

__all__ = ["Context", "Machine", "Table", "TypedMachine", "Value", "command", "query"]
