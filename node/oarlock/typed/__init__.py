"""State machines of one's own: a class with typed tables, commands and queries."""

from oarlock.typed.adapter import TypedMachine
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine, command, query
from oarlock.typed.tables import Table, Value

__all__ = ["Context", "Machine", "Table", "TypedMachine", "Value", "command", "query"]
