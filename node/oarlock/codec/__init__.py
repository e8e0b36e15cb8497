"""Converts the values, arguments and results of a custom state machine between Python, MessagePack and JSON.

`Codec` converts the values of a table, and `Signature` converts the arguments and the result of a command or query.
Both compile the declared types into a graph of `Node` objects, whose classes are in `types`. The same graph serves both
formats and generates the JSON schemas, which `evolution` compares when a class changes. `legacy` has the encoding that
applies before cluster version 3.

Invariants:
* A decoded value equals the value that was stored. A value that would not survive this round trip is rejected.
* Encoding a decoded value gives the same bytes again, so comparing bytes reveals a modification in place.
* The Python client uses this package too, so the package imports no server code. It imports pydantic only for a
  declared type that involves pydantic or `annotated_types`.
"""

from oarlock.codec.evolution.fitting import Misfit
from oarlock.codec.evolution.generated import Generated
from oarlock.codec.evolution.schemas import can_read, same_defaults
from oarlock.codec.json_schema import exact_schema_of, schema_of
from oarlock.codec.signature import Arguments, InvalidArguments, Signature, documented_schemas
from oarlock.codec.types.removal import Removed
from oarlock.codec.values import Codec, Projection

__all__ = [
    "Arguments",
    "Codec",
    "Generated",
    "InvalidArguments",
    "Misfit",
    "Projection",
    "Removed",
    "Signature",
    "can_read",
    "documented_schemas",
    "exact_schema_of",
    "same_defaults",
    "schema_of",
]
