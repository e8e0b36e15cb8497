"""During a rolling update, restricts a member's class to the commands and data that the active version supports.

The active version is the version of the class that the cluster has agreed to use. Until a newer version becomes active,
some members may still run the older class, and any member may be rolled back to it. A newer class must therefore not
accept or store anything that the older class would drop or fail to read. A call that would do so is rejected with a
retryable error. `active_form.py` converts everything else to the active version's form.
"""

import copy
import decimal
import json
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache, partial
from typing import Final, NamedTuple

from oarlock.codec import Arguments, Misfit, Projection, same_defaults
from oarlock.typed.calls import Call
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.indexes.function_digest import analyze
from oarlock.typed.indexes.index import IndexBuffer, IndexField
from oarlock.typed.indexes.index_check import IndexCheck, entry_matches
from oarlock.typed.metadata import decode_schema
from oarlock.typed.rows.buffer import Rows
from oarlock.typed.rows.source import RowSource, end_of_table
from oarlock.typed.tables import Field, TableField
from oarlock.typed.versions.compatibility import (
    DELETED,
    EXECUTED,
    FUNCTION,
    INHERITED,
    RETIRED,
    comparable_schemas,
    kind_of,
    stored_types,
)

UNFILLED: Final = b"!unfilled\0"
"""The key prefix of an internal table that tracks the backfill of default values into stored rows.

It has one row for each of the class's tables and values whose backfill is unfinished. See execution/default_fill.py.
"""


class RowForm(NamedTuple):
    """The form in which the active version stores a table or a `Value`.

    `values` is the schema of the values, and is empty if that version stores no such rows. `keys` is the schema of the
    keys, and is empty if this member's class has the same keys.
    """

    field: Field
    values: str = ""
    keys: str = ""


class ActiveVersion:
    """Checks the calls and writes of this member's class `cls` against the version that is active in the cluster.

    The constructor reads rows from `source`, but the object does not use `source` afterward.
    """

    def __init__(self, cls: type[Machine], version: int, schema: Mapping[str, str], source: RowSource) -> None:
        self.cls, self.version, self.schema = cls, version, schema
        self.is_older = version != cls.version
        # True if the leader activated this version under cluster version 3 or later.
        self.is_adopted = EXECUTED in schema
        # A class that already ran before cluster version 3 may rely on values being converted silently to their
        # declared types.
        self.converts = schema.get(EXECUTED, INHERITED) == INHERITED and not self.is_older
        self.converted: set[str] = set()  # the commands for which a conversion has been logged
        self.partially_checked: set[str] = set()  # the commands for which index_checks_limited has been logged
        # `project_call` accepts every call of these commands.
        self.unrestricted = {
            name for name, call in cls._commands.items() if self.has_command(call) and not self.is_older
        }
        old = stored_types(schema)
        changed = [field for name, field in cls._fields.items() if old.get(name, field.schema) != field.schema]
        # This maps a key prefix to its form, unless this class encodes the rows in that form anyway.
        self.row_forms = {field.prefix: form for field in cls._fields.values() if (form := self._row_form(field))}
        self._used_names: dict[str, frozenset[str]] = {}
        self._new_defaults = [field for field in changed if not same_defaults(old[field.name], field.schema)]
        self._indexes: dict[bytes, list[IndexField]] = {}
        self._unusable: dict[str | bytes, Callable[[], Exception]] = {}
        # The sorted names of the tables that this class cannot write to, because it lacks an active index function.
        self.restricted_tables: tuple[str, ...] = ()
        with decimal.localcontext(cls._decimal_context):
            self._sort_indexes(source)
        usable = [index for indexes in self._indexes.values() for index in indexes]
        self.check = IndexCheck(
            [index for index in usable if not index.digest or schema.get(FUNCTION + index.name) != index.digest]
        )
        # This class declares these tables and values again, although they still have the rows from before a version
        # dropped them. The values create the error for a call that uses them.
        self.dropped: dict[str, Callable[[], Exception]] = {
            name: partial(self.not_active_error, f"{name}, which has the data of a dropped declaration, is new")
            for name, field in cls._fields.items()
            if RETIRED + name in schema and source.first(field.prefix, end_of_table(field.prefix)) is not None
        }

    def _row_form(self, field: Field) -> RowForm | None:
        if DELETED + field.name in self.schema or (self.is_older and field.name not in self.schema):
            return RowForm(field)
        old, new = comparable_schemas(field, self.schema)
        if not (self.is_older and old != new) and not field.codec.has_removed:
            return None
        if isinstance(field, TableField) and (keys := json.loads(old)["keys"]) != json.loads(new)["keys"]:
            return RowForm(field, value_schema(old), json.dumps(keys, sort_keys=True))
        return RowForm(field, value_schema(old))

    def _sort_indexes(self, source: RowSource) -> None:
        """Determines which indexes are usable.

        The active version may have an index that this class has changed or removed. This class cannot keep such an
        index up to date, so any change to the indexed table is rejected. The same applies if the active function has no
        recorded digest, but such an index can still be read.
        """
        for name, index in self.cls._indexes.items():
            has_changed = self.is_older and self.schema.get(FUNCTION + name, index.digest) != index.digest
            if self.schema.get(name) == index.schema and not has_changed and _matches_sample(index, source):
                self._indexes.setdefault(index.table.prefix, []).append(index)
            elif self.is_older or name not in self.schema:
                self._unusable[name] = partial(self.not_active_error, f"the index {name} is new or has changed")
            else:
                self._unusable[name] = index.mismatch
        restricted = {
            json.loads(schema)["index"]: error
            for name, schema in self.schema.items()
            if kind_of(schema) == "index" and (error := self._write_error(name)) is not None
        }
        self._unusable.update({table.encode() + b"\0": error for table, error in restricted.items()})
        self.restricted_tables = tuple(sorted(restricted))

    def _write_error(self, index: str) -> Callable[[], Exception] | None:
        """Returns a function that creates the error for a write, if this class cannot maintain an active index."""
        if index not in self.cls._indexes:
            return partial(self.not_active_error, f"the index {index} is removed")
        if self.is_older and not self.schema.get(FUNCTION + index):
            return partial(self.not_active_error, f"the index {index} has no recorded function, and may have changed")
        return self._unusable.get(index)

    def trusting(self, confirmed: Collection[str]) -> ActiveVersion:
        """Returns the object with which to run calls. `confirmed` names the indexes that have passed `check`.

        Calls cannot read the other indexes in that check, or write to their tables.
        """
        if not (waiting := [index for index in self.check.indexes if index.name not in confirmed]):
            return self
        restricted = copy.copy(self)
        restricted._unusable = dict(self._unusable)
        for index in waiting:
            for key in (index.name, index.table.prefix):
                restricted._unusable.setdefault(key, partial(self.check.error_of, index))
        return restricted

    def instance(self, rows: Rows, context: Context) -> Machine:
        """Creates the instance of the class for one command or query."""
        rows.unusable = self.dropped
        return self.cls._at(rows, context, self._index_buffer(rows))

    def _index_buffer(self, rows: Rows) -> IndexBuffer | None:
        """Creates the `IndexBuffer` through which one command or query uses the indexes.

        Returns None if there are no indexes. If `rows` is writable, the buffer updates the index entries whenever the
        command assigns a row.
        """
        if not self._indexes and not self._unusable:
            return None
        buffer = IndexBuffer(rows, self._indexes, self._unusable)
        if rows.writable:
            rows.on_assign = buffer.update
        return buffer

    def has_command(self, call: Call) -> bool:
        return call.since <= self.version and (not self.schema or call.name in self.schema)

    def encode_call(self, call: Call, arguments: Arguments) -> bytes:
        """Encodes the arguments of a client's call in the active version's form. Raises VersionNotActive."""
        data, generated = self.project_call(call, arguments)
        schema = self.schema.get(call.name, call.signature.schema)
        if self.is_adopted:
            name = call.signature.provided_generated_field(arguments, schema) if generated else ""
        else:  # Before cluster version 3, every member executes the call, and would store a different row.
            name = call.signature.new_field(arguments, schema)
        if name:
            raise self.not_active_error(f"an argument of {call.name} has a value for the field {name}, which is new")
        return data

    def project_call(self, call: Call, arguments: Arguments) -> Projection:
        """Encodes arguments in the active version's form. Raises VersionNotActive if it cannot handle the call.

        That version may lack the command, or may be unable to read the arguments without losing data.
        """
        if call.since > self.cls.version:
            raise VersionNotActive(f"{call.name} requires version {call.since} of {self.cls.__name__}; raise `version`")
        if not self.has_command(call):
            raise self.not_active_error(f"the command {call.name} is new")
        signature = call.signature
        schema = self.schema.get(call.name, signature.schema) if self.is_older else signature.schema
        try:
            return signature.project(signature.encode(arguments), schema)
        except Misfit as name:
            raise self.not_active_error(
                f"the argument {name} of {call.name} is new or contains something that is new"
            ) from None

    def used_names(self, call: Call) -> frozenset[str]:
        """Returns the attribute names in the code of a command and of its helpers."""
        if call.name not in self._used_names:
            classes: dict[type, list[str]] = {self.cls: [*self.cls._fields, *self.cls._indexes]}
            for field in self.cls._fields.values():
                classes |= field.codec.declared_classes()
            self._used_names[call.name] = analyze(call.function, classes).names
        return self._used_names[call.name]

    def missing_table_error(self, field: Field) -> Exception:
        """Returns the error for a write to a table or `Value` that the active version does not store."""
        if field.is_removed:
            return TypeError(f"{field.name} is declared as `Removed`, so a command cannot write to it")
        return self.not_active_error(f"the command writes to {field.name}, which is new")

    def check_defaults(self, source: RowSource) -> None:
        """Raises VersionNotActive if this class changes a default before the old default is fully backfilled."""
        for field in self._new_defaults:
            if source.get(unfilled_key(field)) is not None:
                raise VersionNotActive(
                    f"version {self.cls.version} of {self.cls.__name__} changes a default in {field.name}, but the old"
                    f" default has not been written to every row yet; keep a member with version {self.version} as the"
                    " leader until all rows have been updated"
                )

    def not_active_error(self, subject: str) -> VersionNotActive:
        return VersionNotActive(
            f"{subject} in version {self.cls.version} of {self.cls.__name__}, which is not active yet; retry when every"
            " member runs that version. If they all do, the activation may be held (see `oarlock member status`), or"
            " the leader's log may show migration_failed"
        )


def unfilled_key(field: Field) -> bytes:
    return UNFILLED + field.name.encode()


@lru_cache(maxsize=256)
def value_schema(schema: str) -> str:
    """Extracts the schema of the values from the schema of a table or a `Value`."""
    parsed = json.loads(schema)
    return json.dumps(parsed["values" if kind_of(schema) == "table" else "value"], sort_keys=True)


def _matches_sample(index: IndexField, source: RowSource) -> bool:
    """Recomputes the first and the last entry of the index, which may reveal a change that the digest misses."""
    low, high = index.prefix, end_of_table(index.prefix)
    entries = (source.first(low, high), source.last(low, high))
    return all(entry is None or entry_matches(index, source, entry) for entry in entries)


class ActiveVersions:
    """Caches one `ActiveVersion`, and rebuilds it when the active version number or its schema changes."""

    def __init__(self, cls: type[Machine]) -> None:
        self._cls = cls
        self._latest: tuple[int, bytes, ActiveVersion] | None = None

    @property
    def check(self) -> IndexCheck | None:
        """The check of the indexes for the cached version."""
        latest = self._latest
        return None if latest is None else latest[2].check

    def for_version(self, version: int, encoded_schema: bytes, source: RowSource) -> ActiveVersion:
        latest = self._latest
        if latest is None or latest[0] != version or latest[1] != encoded_schema:
            active = ActiveVersion(self._cls, version, decode_schema(encoded_schema), source)
            latest = self._latest = (version, encoded_schema, active)
        return latest[2]
