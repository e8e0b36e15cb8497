"""Decides whether a member's class can work with the version that is active in the cluster.

The active version is described by its schema, which maps each name to a JSON text. If a schema was written under
cluster version 3 or later, it also has these kinds of entries:

* The entry EXECUTED is always present in such a schema. Its value is INHERITED if the class version was first activated
  before cluster version 3. A schema without this entry dates from before cluster version 3, when every member
  had to execute every command. Stricter compatibility rules apply to such an old schema, because all members had to
  compute identical results.
* An entry that starts with RETIRED has the type of a table or value that the class has removed. The rows of the removed
  table or value are kept, so its name cannot be used again until a version has declared it as `Removed`.
* An entry that starts with EXACT has the exact schema of a table or value, including a removed one. The ordinary entry
  is less precise, because it must keep the format of release 0.2.0. For example, that format does not distinguish `str`
  from `datetime`.
* An entry that starts with DELETED names a table or value that the class declares as `Removed`. Its rows have been
  deleted, so a later version can use the name for any type.
* An entry that starts with FUNCTION has the digest of an index function. Release 0.3.0 ignores these entries, and does
  not write them. A leader that runs the active version adds or replaces a digest after it has checked the whole
  index, and before it writes to the index's table.
"""

from collections.abc import Collection, Mapping
from typing import Final, Literal

from oarlock.codec import can_read
from oarlock.codec.evolution.schemas import missing_fields
from oarlock.codec.legacy.schema import is_same, only_adds_fields
from oarlock.codec.types.removal import count_removed
from oarlock.machine.errors import CannotApply
from oarlock.typed.definition import Machine
from oarlock.typed.tables import Field

EXECUTED: Final = "!executed"
INHERITED: Final = "inherited"
RETIRED: Final = "!retired "
EXACT: Final = "!exact "
DELETED: Final = "!deleted "
FUNCTION: Final = "!function "


def kind_of(schema: str) -> Literal["table", "value", "index", "other"]:
    if schema.startswith('{"keys"'):
        return "table"
    if schema.startswith('{"first"'):
        return "value"
    return "index" if schema.startswith('{"index"') else "other"


def stored_types(schema: Mapping[str, str]) -> dict[str, str]:
    """Returns the schemas of all tables and values, including retired ones, whose rows are kept."""
    return {
        name.removeprefix(RETIRED): type_schema
        for name, type_schema in schema.items()
        if kind_of(type_schema) in ("table", "value") and not name.startswith(EXACT) and DELETED + name not in schema
    }


def comparable_schemas(field: Field, active: Mapping[str, str]) -> tuple[str, str]:
    """Returns the schema of a table or `Value` in the active class version, and its schema in this member's class.

    If the active version has recorded the more detailed exact schema (an EXACT entry), both results are exact schemas.
    If the active version lacks the table or `Value`, this member's schema is returned twice.
    """
    if (exact := active.get(EXACT + field.name)) is not None:
        return exact, field.exact_schema
    return stored_types(active).get(field.name, field.schema), field.schema


def next_schema(
    cls: type[Machine], version: int, active: Mapping[str, str], unconfirmed: Collection[str] = ()
) -> dict[str, str]:
    """Returns the schema to store when `cls` becomes the active class.

    `version` and `active` are the version number and the schema of the class that has been active until now. The
    indexes in `unconfirmed` keep their entries, unless the activation rebuilds them.
    """
    retired = {
        RETIRED + name: type_schema for name, type_schema in stored_types(active).items() if name not in cls._fields
    }
    exact = {name: type_schema for name, type_schema in active.items() if name.startswith(EXACT)}
    exact |= {EXACT + name: field.exact_schema for name, field in cls._fields.items()}
    for name, field in cls._fields.items():
        if field.is_removed:
            del exact[EXACT + name]
            retired[DELETED + name] = ""
    executed = active.get(EXECUTED, INHERITED) if version == cls.version else ""
    digests = function_digests(cls)
    if version == cls.version and EXECUTED in active:
        digests |= {FUNCTION + name: active.get(FUNCTION + name, "") for name in unconfirmed}
    return cls._schema() | retired | exact | digests | {EXECUTED: executed}


def function_digests(cls: type[Machine]) -> dict[str, str]:
    """Returns the FUNCTION entries of a class."""
    return {FUNCTION + name: index.digest for name, index in cls._indexes.items()}


def unrecorded_functions(cls: type[Machine], schema: Mapping[str, str]) -> set[str]:
    """Returns the names of the indexes for which `schema` has a different digest than `cls`, or none."""
    return {name.removeprefix(FUNCTION) for name, _ in function_digests(cls).items() - schema.items()}


def check_version(cls: type[Machine], version: int, schema: Mapping[str, str]) -> None:
    """Raises CannotApply if `cls` is incompatible with the active class, which `version` and `schema` describe."""
    if version > cls.version:
        raise CannotApply(
            f"the cluster uses version {version} of {cls.__name__}, but this member has version {cls.version}; update"
            " this member"
        )
    if version == cls.version and schema:
        active = {name: type_schema for name, type_schema in schema.items() if not name.startswith("!")}
        _check_same(cls, active, cls._schema() if EXECUTED in schema else cls._legacy_schema())
        _check_same_exact_types(cls, schema)
    elif EXECUTED in schema:
        _check_stored_types(cls, version, schema)
    else:
        _check_legacy_compatibility(cls, version, schema)


def _check_same(cls: type[Machine], active: Mapping[str, str], local_schema: Mapping[str, str]) -> None:
    for name in sorted({*active, *local_schema}):
        if not (name in active and name in local_schema and is_same(active[name], local_schema[name])):
            raise _difference_error(cls, name)


def _check_same_exact_types(cls: type[Machine], schema: Mapping[str, str]) -> None:
    for name, field in cls._fields.items():
        active = schema.get(EXACT + name, field.exact_schema)
        if not (can_read(active, field.exact_schema) and can_read(field.exact_schema, active)):
            raise _difference_error(cls, name)
        if count_removed(active) != count_removed(field.exact_schema):
            raise _difference_error(cls, name)
        if EXECUTED in schema and field.is_removed != (DELETED + name in schema):
            raise _difference_error(cls, name)


def _difference_error(cls: type[Machine], name: str) -> CannotApply:
    return CannotApply(
        f"{cls.__name__}.{name} differs between this member and the cluster, but both have version"
        f" {cls.version}; increase `version` whenever a table, a value, an index or a signature changes"
    )


def _check_stored_types(cls: type[Machine], version: int, schema: Mapping[str, str]) -> None:
    for name, old in stored_types(schema).items():
        field = cls._fields.get(name)
        if field is None:
            continue
        if not (kind_of(old) == kind_of(field.schema) and can_read(*comparable_schemas(field, schema))):
            missing = missing_fields(*comparable_schemas(field, schema))
            cause = f", because it lacks {', '.join(missing)}" if missing else ""
            raise CannotApply(
                f"version {cls.version} of {cls.__name__} cannot read what version {version} has stored in {name}"
                f"{cause}. You can add fields with defaults, add Enum members and make a type optional. To remove a"
                " field, keep it for one version, as in `limit: Removed[int] = 0`. A Value must keep its initial value."
                " For any other change, use a new name and copy the data in `migrate`"
            )


def _check_legacy_compatibility(cls: type[Machine], version: int, schema: Mapping[str, str]) -> None:
    local_schema = cls._legacy_schema()
    remedy = f"first upgrade Oarlock on every member, keeping version {version} of the class, and then make this change"
    for name, old in sorted(schema.items()):
        if name not in local_schema:
            raise CannotApply(
                f"version {cls.version} of {cls.__name__} does not define {name}, but version {version} is still active"
                f" and needs it; {remedy}"
            )
        if not only_adds_fields(old, local_schema[name]):
            raise CannotApply(
                f"{cls.__name__}.{name} has different types in version {cls.version} than in the active version"
                f" {version}, but the only compatible change is to add a field or parameter with a default; {remedy}"
            )
