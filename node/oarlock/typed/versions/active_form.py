"""Converts everything that a command stores to the form of the active class version.

Invariant (safety rule 34, mixed versions): rows and the arguments of timers have only the fields that the active
version stores, whichever class the leader runs. A version that is rolled back before its activation therefore leaves
no trace, and a removed field is never stored again.

Details of safety rule 34 (mixed versions):

* A newer class writes index entries only if its function has the digest in the active schema. A leader with the active
  version updates the digests with a `MACHINE` entry that changes no rows.
"""

from oarlock.codec import Arguments, Generated, Misfit
from oarlock.codec.evolution.assignments import Assignments
from oarlock.codec.values import Projection
from oarlock.typed.calls import Call
from oarlock.typed.rows.buffer import Rows
from oarlock.typed.rows.source import Changes, table_of
from oarlock.typed.tables import TableField
from oarlock.typed.versions.active_version import ActiveVersion, RowForm


def _is_same_row(form: RowForm, origin: bytes | None, after: bytes) -> bool:
    """Returns True if the command has only read the bytes `origin`, which this class encodes differently."""
    try:
        return origin is not None and form.field.codec.project(origin, form.values).data == after
    except Misfit:  # Release 0.3.0 may have left a field of a rolled-back version in the row.
        return False


class ActiveForm:
    """Converts the writes of one run of a command. Its methods raise VersionNotActive if data would be lost.

    `generated` collects the omitted fields that have a default factory. The caller must check that the command has not
    assigned their values (see `codec/evolution/generated.py`). `assignments` observes the run, if it is the second run.
    """

    def __init__(self, active: ActiveVersion, assignments: Assignments | None = None) -> None:
        self.active, self.assignments = active, assignments
        self.generated: list[Generated] = []

    def arguments(self, call: Call, arguments: Arguments) -> bytes:
        """Returns the encoded arguments of a call."""
        data, generated = self.active.project_call(call, arguments)
        self.generated += generated
        return data

    def changes(self, rows: Rows, changes: Changes) -> Changes:
        """Converts the changes of `rows`, and omits the changes that make no difference to the active version."""
        converted: Changes = []
        for key, before, after in changes:
            form = self.active.row_forms.get(table_of(key))
            if form is not None and not form.values:
                raise self.active.missing_table_error(form.field)
            if form is not None and after is not None:
                field, origin = form.field, rows.cells[key].origin
                after = self._row(form, key, after)
                if field.codec.has_removed:  # The indexes must see the value as it is stored.
                    rows.cells[key].value = field.codec.decode(after)
                if after == before or _is_same_row(form, origin, after):
                    continue
            converted.append((key, before, after))
        return converted

    def _row(self, form: RowForm, key: bytes, data: bytes) -> bytes:
        field = form.field
        if form.keys and isinstance(field, TableField) and not field.key_fits(key, form.keys):
            raise self.active.not_active_error(
                f"the command writes a row of {field.name} with a kind of key that is new"
            )
        try:
            projection: Projection = field.codec.project(data, form.values)
        except Misfit:
            raise self.active.not_active_error(
                f"the command writes a row of {field.name} with a field or value that is new"
            ) from None
        self.generated += projection.generated
        return projection.data
