"""Parses the JSON of a transaction into a request for the service layer. The functions are pure."""

from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.errors import bad_request, too_large
from oarlock.api.http.request_values import MAX_REVISION, checked_key, decode_base64
from oarlock.api.kv.parameters import parse_lease, parse_ttl_ms
from oarlock.api.limits import Limits
from oarlock.kv.commands import DeleteRange, Operator, RangeCompare, RangePut, Target
from oarlock.kv.key_ranges import ONE_KEY, end_of_prefix
from oarlock.service.long_operations import Steps, collect, complete
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.txn.formats import ExpiringPut
from oarlock.service.txn.plans import TxnRequest, TxnStep

MAX_NESTING: Final = 128
"""Applying a Txn has no depth limit, and the depth at which its decoder fails can differ between members."""
MAX_PREFIX_KEYS: Final = 1000

type Number = int | dict[str, int]  # A bare value tests for equality, and {"gt": 3} selects an operator.
type Text = str | dict[str, str]


class If(Struct, forbid_unknown_fields=True):
    """A comparison in a transaction. Set `key` or `prefix`, and exactly one of `exists`, `value`, `version`,
    `mod_revision`, `create_revision` and `lease`. A bare value tests for equality. To select one of the operators `eq`,
    `ne`, `gt` and `lt`, use an object such as `{"gt": 3}`. `exists` does not accept an operator. An empty `lease`
    means that the key has no lease. Fields ending in `_b64` contain base64."""

    key: str | UnsetType = UNSET
    key_b64: str | UnsetType = UNSET
    prefix: str | UnsetType = UNSET
    prefix_b64: str | UnsetType = UNSET
    exists: bool | UnsetType = UNSET
    mod_revision: Number | UnsetType = UNSET
    create_revision: Number | UnsetType = UNSET
    version: Number | UnsetType = UNSET
    value: Text | UnsetType = UNSET
    value_b64: Text | UnsetType = UNSET
    lease: Text | UnsetType = UNSET


class Then(Struct, forbid_unknown_fields=True):
    """An operation in a transaction or a batch. Set exactly one of `put`, `delete`, `delete_prefix`, `get`,
    `get_prefix` and `txn`. `txn` takes a nested transaction, and the others take a key or a prefix. A `put` requires
    `value` and may have either a `lease` or `ttl_seconds`. A `get_prefix` may have a `limit` of up to 1,000 keys.
    Fields ending in `_b64` contain base64."""

    put: str | UnsetType = UNSET
    put_b64: str | UnsetType = UNSET
    value: str | UnsetType = UNSET
    value_b64: str | UnsetType = UNSET
    lease: str | UnsetType = UNSET
    ttl_seconds: float | UnsetType = UNSET
    delete: str | UnsetType = UNSET
    delete_b64: str | UnsetType = UNSET
    delete_prefix: str | UnsetType = UNSET
    delete_prefix_b64: str | UnsetType = UNSET
    get: str | UnsetType = UNSET
    get_b64: str | UnsetType = UNSET
    get_prefix: str | UnsetType = UNSET
    get_prefix_b64: str | UnsetType = UNSET
    limit: int | UnsetType = UNSET
    txn: Body | UnsetType = UNSET


class Body(Struct, forbid_unknown_fields=True, rename={"compares": "if", "otherwise": "else"}):
    """A transaction. If all comparisons in `if` are true, the operations in `then` run. Otherwise the operations in
    `else` run. By default, a transaction can have 128 operations and 128 comparisons, including nested ones."""

    compares: list[If] = []
    then: list[Then] = []
    otherwise: list[Then] = []


def parse(body: Body, limits: Limits) -> Steps[TxnRequest]:
    """Converts the body of a transaction into a request for the service layer.

    Raises ApiError with status 400 or 413 for an invalid transaction, usually with the JSON path of the error.
    """
    return _Parser(limits).parse_transaction(body, "")


def parse_batch(operations: list[Then], limits: Limits) -> list[TxnStep]:
    """Converts the operations of a batch. Raises the same errors as `parse`."""
    return complete(_Parser(limits).parse_steps(operations, "operations"))


class _Parser:
    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._operations = self._compares = 0

    def parse_transaction(self, body: Body, path: str) -> Steps[TxnRequest]:
        self._compares += len(body.compares)
        self._operations += len(body.then) + len(body.otherwise)
        if max(self._compares, self._operations) > (limit := self._limits.max_txn_operations):
            raise bad_request(
                f"a transaction can have at most {limit} operations and {limit} comparisons; split it, or raise the"
                " members' --max-txn-ops"
            )
        if path.count(".txn.") > MAX_NESTING:
            raise bad_request(f"transactions can be nested at most {MAX_NESTING} levels deep")
        compares = (self._parse_compare(clause, f"{path}if[{number}]") for number, clause in enumerate(body.compares))
        return TxnRequest(
            tuple((yield from collect(compares))),
            tuple((yield from self.parse_steps(body.then, f"{path}then"))),
            tuple((yield from self.parse_steps(body.otherwise, f"{path}else"))),
        )

    def parse_steps(self, operations: list[Then], path: str) -> Steps[list[TxnStep]]:
        steps: list[TxnStep] = []
        for number, operation in enumerate(operations):
            step = self._parse_step(operation, f"{path}[{number}]")
            if isinstance(step, Body):
                step = yield from self.parse_transaction(step, f"{path}[{number}].txn.")
            steps.append(step)
            yield
        return steps

    def _parse_compare(self, condition: If, path: str) -> RangeCompare:
        prefix = condition.prefix is not UNSET or condition.prefix_b64 is not UNSET
        if prefix == (condition.key is not UNSET or condition.key_b64 is not UNSET):
            raise bad_request(f"{path}: specify either a key or a prefix")
        key = self._parse_bytes(condition, "prefix" if prefix else "key", path)
        if not prefix:
            checked_key(key, self._limits)
        end = end_of_prefix(key) if prefix else ONE_KEY
        targets = [name for name in ("exists", *_NUMBERS, "value", "value_b64", "lease") if _is_set(condition, name)]
        if len(targets) != 1:
            raise bad_request(f"{path}: specify exactly one of exists, value, lease, {', '.join(_NUMBERS)}")
        (name,) = targets
        if name == "exists":
            return RangeCompare(key, end, Target.VERSION, Operator.GT if condition.exists else Operator.EQ, 0)
        operator, expected = _parse_operator(getattr(condition, name), f"{path}.{name}")
        if name in _NUMBERS:
            if not 0 <= expected <= MAX_REVISION:
                raise bad_request(f"{path}.{name} must be an integer from 0 to {MAX_REVISION}")
            return RangeCompare(key, end, _NUMBERS[name], operator, expected)
        if name == "lease":
            return RangeCompare(key, end, Target.LEASE, operator, parse_lease(expected) if expected else 0)
        value = decode_base64(expected.encode(), f"{path}.{name}") if name == "value_b64" else expected.encode()
        return RangeCompare(key, end, Target.VALUE, operator, value)

    def _parse_step(self, operation: Then, path: str) -> TxnStep | Body:
        kinds = [kind for kind in _KINDS if _is_set(operation, kind) or _is_set(operation, f"{kind}_b64")]
        if len(kinds) != 1:
            raise bad_request(f"{path}: specify exactly one of the operations {', '.join(_KINDS)}")
        (kind,) = kinds
        for name, required_kind in _OPTIONS:
            if _is_set(operation, name) and kind != required_kind:
                raise bad_request(f"{path}: {name} can only be used with {required_kind}")
        if kind == "txn":
            assert isinstance(operation.txn, Body)
            return operation.txn
        key = self._parse_bytes(operation, kind, path)
        if kind == "get_prefix":
            limit = MAX_PREFIX_KEYS if operation.limit is UNSET else operation.limit
            if not 0 < limit <= MAX_PREFIX_KEYS:
                raise bad_request(f"{path}: limit must be an integer from 1 to {MAX_PREFIX_KEYS}")
            return RangeQuery(key, end_of_prefix(key), limit=limit)
        if kind == "delete_prefix":
            if not key:
                raise bad_request(f"{path}: this operation would delete every key; specify a non-empty prefix")
            return DeleteRange(key, end_of_prefix(key))
        checked_key(key, self._limits)
        if kind == "get":
            return RangeQuery(key)
        if kind == "delete":
            return DeleteRange(key)
        if not _is_set(operation, "value") and not _is_set(operation, "value_b64"):
            raise bad_request(f"{path}: a put needs a value")
        value = self._parse_bytes(operation, "value", path)
        if operation.ttl_seconds is not UNSET:
            if operation.lease is not UNSET:
                raise bad_request(f"{path}: lease and ttl_seconds cannot be used together")
            return ExpiringPut(key, value, ttl_ms=parse_ttl_ms(operation.ttl_seconds, f"{path}.ttl_seconds"))
        return RangePut(key, value, 0 if operation.lease is UNSET else parse_lease(operation.lease, f"{path}.lease"))

    def _parse_bytes(self, clause: If | Then, name: str, path: str) -> bytes:
        text, encoded = getattr(clause, name), getattr(clause, f"{name}_b64")
        if (text is UNSET) == (encoded is UNSET):
            raise bad_request(f"{path}: specify {name} or {name}_b64, not both")
        if text is UNSET:
            return decode_base64(encoded.encode(), f"{path}.{name}_b64")
        encoded_text: bytes = text.encode()
        if name != "value" and len(encoded_text) > self._limits.max_key_bytes:
            raise too_large(f"{path}: a key can have at most {self._limits.max_key_bytes} bytes")
        return encoded_text


_OPERATORS = {"eq": Operator.EQ, "ne": Operator.NE, "gt": Operator.GT, "lt": Operator.LT}
_KINDS = ("put", "delete", "delete_prefix", "get", "get_prefix", "txn")
_OPTIONS = (("value", "put"), ("value_b64", "put"), ("lease", "put"), ("ttl_seconds", "put"), ("limit", "get_prefix"))
_NUMBERS = {
    "mod_revision": Target.MOD_REVISION,
    "create_revision": Target.CREATE_REVISION,
    "version": Target.VERSION,
}


def _is_set(clause: If | Then, name: str) -> bool:
    return getattr(clause, name, UNSET) is not UNSET


def _parse_operator(expected: Any, path: str) -> tuple[Operator, Any]:
    if not isinstance(expected, dict):
        return Operator.EQ, expected
    if len(expected) != 1 or not expected.keys() <= _OPERATORS.keys():
        raise bad_request(f"{path}: specify exactly one of the operators {', '.join(_OPERATORS)}")
    ((name, operand),) = expected.items()
    return _OPERATORS[name], operand


msgspec.json.Decoder(Body)  # Resolves the mutually recursive types, so that a mistake in them fails at import time.
