"""Defines `Machine`, the base class of a user's state machine."""

import decimal
import sys
from typing import Any, ClassVar, Self

from oarlock.typed.calls import Call
from oarlock.typed.command_context import Context
from oarlock.typed.declarations import Declaration, LegacyDeclarations, own_declarations, resolve
from oarlock.typed.indexes.index import IndexBuffer, IndexField
from oarlock.typed.rows.buffer import Rows
from oarlock.typed.tables import Field, ValueField


class Machine:
    """A replicated state machine. Its state consists of the tables and values that it declares.

    Subclass it, declare the state with `Table` and `Value` annotations, and mark methods with `@command` or `@query`.
    Declarations are inherited from all base classes, including mixins. Oarlock creates a new instance for each command
    or read, so a subclass cannot define `__init__` or set attributes. Defining an invalid subclass raises `TypeError`.

    Any other class attribute is a constant. A command, a query or a migration that changes one, or a container, a
    record or an instance of your own class in it, fails and the change is undone. Calls that run at the same time fail
    too. A change to a global variable, a closure or a helper's default argument may be a cache, so it only logs
    `state_not_replicated`. Global variables, and attributes with more than 100 elements, are checked in a sample of the
    calls, but in every call in `LocalMember`. Oarlock does not check `read` blocks, generators, a library's objects
    such as loggers and queues, or the variables of other classes and modules.

    Commands, queries, validators and migrations each run in a copy of the `decimal` context of the module that defines
    the class. A `read` block uses the caller's context.
    """

    version: ClassVar[int] = 1
    """The version of the class. Increase it whenever a table, a value, an index or the signature of a command changes;
    see docs/machines/upgrade.md."""

    context: Context
    """The time, the sequence number and the timers of the current command or query."""

    _own: ClassVar[dict[str, Declaration]] = {}
    _fields: ClassVar[dict[str, Field]] = {}
    _indexes: ClassVar[dict[str, IndexField]] = {}
    _commands: ClassVar[dict[str, Call]] = {}
    _queries: ClassVar[dict[str, Call]] = {}
    _legacy_declarations: ClassVar[LegacyDeclarations] = LegacyDeclarations({}, {})
    # `decimal` has a context for each thread. The code of the class runs in a copy of this one on every thread.
    _decimal_context: ClassVar[decimal.Context] = decimal.DefaultContext
    _rows: Rows
    _index_buffer: IndexBuffer | None

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        scope = dict(sys._getframe(1).f_locals)
        if "__init__" in cls.__dict__:
            raise TypeError(f"{cls.__name__}: a Machine cannot define __init__; declare its state as tables and values")
        if not isinstance(cls.version, int) or cls.version < 1:
            raise TypeError(f"{cls.__name__}.version must be a positive integer, not {cls.version!r}")
        cls._decimal_context = decimal.getcontext()  # It is not copied, because the module may configure it later.
        cls._own = own_declarations(cls, scope, in_mixin=False)
        cls._legacy_declarations = cls._legacy_declarations.extended(cls._own)
        layers = [
            (base, base._own if issubclass(base, Machine) else own_declarations(base, scope, in_mixin=True))
            for base in reversed(cls.__mro__[:-1])
        ]
        cls._fields, cls._indexes, cls._commands, cls._queries = resolve(cls, layers)
        for name, descriptor in (cls._fields | cls._indexes).items():
            setattr(cls, name, descriptor)

    @classmethod
    def _at(cls, rows: Rows, context: Context, indexes: IndexBuffer | None = None) -> Self:
        """Creates an instance of the class whose tables and values read and write `rows`."""
        machine = object.__new__(cls)
        attributes = machine.__dict__
        attributes["_rows"], attributes["context"], attributes["_index_buffer"] = rows, context, indexes
        return machine

    def __setattr__(self, name: str, value: object) -> None:
        # These messages can be part of results from before cluster version 3, so their wording must not change.
        if name in self._fields:
            remedy = (
                f"self.{name}.set(...)" if isinstance(self._fields[name], ValueField) else f"self.{name}[key] = ..."
            )
            raise AttributeError(f"{name} cannot be replaced: change it by {remedy}")
        raise AttributeError(f"{type(self).__name__} has no table or value {name!r}, and nothing else is replicated")

    def __delattr__(self, name: str) -> None:
        # Legacy calls can store this message in their results, so its wording must stay as in release 0.2.0.
        raise AttributeError(f"{name} cannot be deleted")

    def migrate(self, from_version: int) -> Any:
        """Converts the state from `from_version` to the next version. Override it if a new version needs a migration.

        When every member runs a higher `version`, the leader calls this method once for each step from one version to
        the next. For example, an upgrade from 1 to 3 calls `migrate(1)` and then `migrate(2)`. The method is not called
        for a new cluster, and its return value is ignored. It may be a generator, but it cannot be `async`.

        All steps are applied atomically. Commands wait during the migration, and queries see the old state. If a step
        raises an exception, the old version stays active, and the leader tries again later. Like a command, a migration
        must have no side effects outside the state. It has no time limit.

        A migration can start and cancel timers. It cannot read indexes, because they are rebuilt after it.
        """

    @classmethod
    def _schema(cls) -> dict[str, str]:
        """Returns the schemas of the tables, values, indexes and commands.

        The schemas must be equal on all members that run the same version of the class.
        """
        stored = {name: field.schema for name, field in (cls._fields | cls._indexes).items()}
        return stored | {name: call.signature.schema for name, call in cls._commands.items()}

    @classmethod
    def _legacy_schema(cls) -> dict[str, str]:
        """Returns the schema of each table, value and command, exactly as release 0.2.0 computes it."""
        fields = {name: field.schema for name, field in cls._legacy_declarations.fields.items()}
        return fields | {name: call.signature.schema for name, call in cls._legacy_declarations.commands.items()}
