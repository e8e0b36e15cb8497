"""`POST /v1/txn`: from JSON to a command, and from its numbers to results. Pure, but for reading history.

* The log has comparisons and writes. What a transaction reads is read from history, at its place among the writes: for
  a repeat too, as long as history reaches back.
* Everything that would be refused is refused before it is proposed: 128 operations and comparisons, a key written once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.auth import Caller
from oarlock.api.http.errors import bad_request, too_large
from oarlock.api.http.limits import Limits
from oarlock.api.http.parsing import MAX_REVISION, checked_key, decode_base64
from oarlock.api.kv.preconditions import parse_lease
from oarlock.api.kv.responses import envelope, text_or_base64
from oarlock.kv import KeyValue, get, list_page
from oarlock.kv.commands import Compare, DeleteKeys, Operator, PutKey, Target, Txn
from oarlock.machine import Trees

MOST_OPERATIONS: Final = 128
MOST_READ: Final = 1000

Number: TypeAlias = int | dict[str, int]  # equal to it, or by an operator: {"gt": 3}
Text: TypeAlias = str | dict[str, str]


class If(Struct, forbid_unknown_fields=True):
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
    put: str | UnsetType = UNSET
    put_b64: str | UnsetType = UNSET
    value: str | UnsetType = UNSET
    value_b64: str | UnsetType = UNSET
    lease: str | UnsetType = UNSET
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
    compares: list[If] = []
    then: list[Then] = []
    otherwise: list[Then] = []


@dataclass(frozen=True, slots=True)
class Get:
    key: bytes


@dataclass(frozen=True, slots=True)
class GetPrefix:
    prefix: bytes
    limit: int


@dataclass(frozen=True, slots=True)
class Asked:
    """A transaction as its client wants it answered."""

    compares: tuple[Compare, ...]
    then: tuple[Step, ...]
    otherwise: tuple[Step, ...]

    def command(self) -> Txn:
        return Txn(self.compares, _writes(self.then), _writes(self.otherwise))

    def check(self, caller: Caller) -> None:
        """Whichever way the comparisons go. Raises 403."""
        for compare in self.compares:
            caller.reads(compare.key)
        for step in (*self.then, *self.otherwise):
            if isinstance(step, Asked):
                step.check(caller)
            elif isinstance(step, (PutKey, DeleteKeys)):
                caller.writes(step.key)
            else:
                caller.reads(step.key if isinstance(step, Get) else step.prefix)

    @property
    def only_reads(self) -> bool:
        """And compares nothing: it needs no place in the log."""
        steps = (*self.then, *self.otherwise)
        return not self.compares and all(isinstance(step, (Get, GetPrefix)) for step in steps)


Step: TypeAlias = PutKey | DeleteKeys | Get | GetPrefix | Asked


def _writes(steps: Sequence[Step]) -> tuple[PutKey | DeleteKeys | Txn, ...]:
    kept: list[PutKey | DeleteKeys | Txn] = []
    for step in steps:
        if isinstance(step, Asked):
            kept.append(step.command())
        elif isinstance(step, (PutKey, DeleteKeys)):
            kept.append(step)
    return tuple(kept)


# -- what is asked -----------------------------------------------------------------------------------------------------


def parse(body: Body, limits: Limits) -> Asked:
    """Raises 400 and 413, with the place of what is wrong."""
    asked = _Parser(limits).transaction(body, "")
    _check_written(asked)
    return asked


class _Parser:
    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._operations = self._compares = 0

    def transaction(self, body: Body, at: str) -> Asked:
        self._compares += len(body.compares)
        self._operations += len(body.then) + len(body.otherwise)
        if max(self._compares, self._operations) > MOST_OPERATIONS:
            raise bad_request(f"a transaction has at most {MOST_OPERATIONS} operations, and as many comparisons")
        return Asked(
            tuple([self._compare(one, f"{at}if[{number}]") for number, one in enumerate(body.compares)]),
            tuple([self._step(one, f"{at}then[{number}]") for number, one in enumerate(body.then)]),
            tuple([self._step(one, f"{at}else[{number}]") for number, one in enumerate(body.otherwise)]),
        )

    def _compare(self, one: If, at: str) -> Compare:
        prefix = one.prefix is not UNSET or one.prefix_b64 is not UNSET
        if prefix == (one.key is not UNSET or one.key_b64 is not UNSET):
            raise bad_request(f"{at}: name a key or a prefix")
        key = self._bytes(one, "prefix" if prefix else "key", at)
        if not prefix:
            checked_key(key, self._limits)
        targets = [name for name in ("exists", *_NUMBERS, "value", "value_b64", "lease") if _given(one, name)]
        if len(targets) != 1:
            raise bad_request(f"{at}: compare one of exists, value, lease, {', '.join(_NUMBERS)}")
        (name,) = targets
        if name == "exists":
            return Compare(key, Target.VERSION, Operator.GT if one.exists else Operator.EQ, 0, prefix)
        operator, wanted = _operator(getattr(one, name), f"{at}.{name}")
        if name in _NUMBERS:
            if not 0 <= wanted <= MAX_REVISION:
                raise bad_request(f"{at}.{name} takes a whole number, up to {MAX_REVISION}")
            return Compare(key, _NUMBERS[name], operator, wanted, prefix)
        if name == "lease":
            return Compare(key, Target.LEASE, operator, parse_lease(wanted) if wanted else 0, prefix)
        value = decode_base64(wanted.encode(), f"{at}.{name}") if name == "value_b64" else wanted.encode()
        return Compare(key, Target.VALUE, operator, value, prefix)

    def _step(self, one: Then, at: str) -> Step:
        kinds = [kind for kind in _KINDS if _given(one, kind) or _given(one, f"{kind}_b64")]
        if len(kinds) != 1:
            raise bad_request(f"{at}: one operation of {', '.join(_KINDS)}")
        (kind,) = kinds
        for name, of in (("value", "put"), ("value_b64", "put"), ("lease", "put"), ("limit", "get_prefix")):
            if _given(one, name) and kind != of:
                raise bad_request(f"{at}: {name} goes with {of}")
        if kind == "txn":
            assert isinstance(one.txn, Body)
            return self.transaction(one.txn, f"{at}.txn.")
        key = self._bytes(one, kind, at)
        if kind == "get_prefix":
            limit = MOST_READ if one.limit is UNSET else one.limit
            if not 0 < limit <= MOST_READ:
                raise bad_request(f"{at}: limit takes a whole number from 1 to {MOST_READ}")
            return GetPrefix(key, limit)
        if kind == "delete_prefix":
            if not key:
                raise bad_request(f"{at}: this would delete every key: name a prefix")
            return DeleteKeys(key, prefix=True)
        checked_key(key, self._limits)
        if kind == "get":
            return Get(key)
        if kind == "delete":
            return DeleteKeys(key)
        if not _given(one, "value") and not _given(one, "value_b64"):
            raise bad_request(f"{at}: a put needs a value")
        value = self._bytes(one, "value", at)
        return PutKey(key, value, 0 if one.lease is UNSET else parse_lease(one.lease, f"{at}.lease"))

    def _bytes(self, one: If | Then, name: str, at: str) -> bytes:
        text, encoded = getattr(one, name), getattr(one, f"{name}_b64")
        if (text is UNSET) == (encoded is UNSET):
            raise bad_request(f"{at}: give {name} or {name}_b64, not both")
        if text is UNSET:
            return decode_base64(encoded.encode(), f"{at}.{name}_b64")
        encoded_text: bytes = text.encode()
        if name != "value" and len(encoded_text) > self._limits.max_key_bytes:
            raise too_large(f"{at}: a key has at most {self._limits.max_key_bytes} bytes")
        return encoded_text


_OPERATORS = {"eq": Operator.EQ, "ne": Operator.NE, "gt": Operator.GT, "lt": Operator.LT}
_KINDS = ("put", "delete", "delete_prefix", "get", "get_prefix", "txn")
_NUMBERS = {
    "mod_revision": Target.MOD_REVISION,
    "create_revision": Target.CREATE_REVISION,
    "version": Target.VERSION,
}


def _given(one: If | Then, name: str) -> bool:
    return getattr(one, name, UNSET) is not UNSET


def _operator(wanted: Any, at: str) -> tuple[Operator, Any]:
    if not isinstance(wanted, dict):
        return Operator.EQ, wanted
    if len(wanted) != 1 or not wanted.keys() <= _OPERATORS.keys():
        raise bad_request(f"{at}: one of {', '.join(_OPERATORS)}")
    ((name, operand),) = wanted.items()
    return _OPERATORS[name], operand


def _check_written(asked: Asked) -> None:
    """A key is written at most once, whichever way the comparisons go. Two deletions may overlap."""
    for branch in (asked.then, asked.otherwise):
        _written(branch)


def _written(branch: Sequence[Step]) -> tuple[set[bytes], set[DeleteKeys]]:
    puts: set[bytes] = set()
    deletes: set[DeleteKeys] = set()
    for step in branch:
        if isinstance(step, PutKey):
            more: tuple[set[bytes], set[DeleteKeys]] = {step.key}, set()
        elif isinstance(step, DeleteKeys):
            more = set(), {step}
        elif isinstance(step, Asked):
            then, otherwise = _written(step.then), _written(step.otherwise)
            more = then[0] | otherwise[0], then[1] | otherwise[1]
        else:
            continue
        twice = puts & more[0] or _deleted(puts, more[1]) or _deleted(more[0], deletes)
        if twice:
            name, text = text_or_base64("key", min(twice))
            raise bad_request(f"the transaction writes a key twice: {name} {text[:100]!r}", "duplicate_key")
        puts |= more[0]
        deletes |= more[1]
    return puts, deletes


def _deleted(keys: set[bytes], deletes: set[DeleteKeys]) -> set[bytes]:
    return {key for key in keys for gone in deletes if key == gone.key or (gone.prefix and key.startswith(gone.key))}


# -- what is answered --------------------------------------------------------------------------------------------------


class Read(NamedTuple):
    """What is still to be read, and where it goes."""

    step: Get | GetPrefix
    into: dict[str, Any]
    changes: int | None  # of the transaction's own revision, that had been made before it


class Results:
    """`numbers`: the command's. `revision`: the store's, after it. `body` is whole when `reads` have been read."""

    def __init__(self, asked: Asked, numbers: Sequence[int], revision: int, most_bytes: int) -> None:
        self._numbers, self.revision, self._left = iter(numbers), revision, most_bytes
        self.reads: list[Read] = []
        self.changes = 0
        self.body: dict[str, Any] = {**self._answer(asked), "revision": revision}

    def _answer(self, asked: Asked) -> dict[str, Any]:
        holds = bool(next(self._numbers))
        results: list[dict[str, Any]] = []
        for step in asked.then if holds else asked.otherwise:
            if isinstance(step, Asked):
                results.append(self._answer(step))
            elif isinstance(step, PutKey):
                name, text = text_or_base64("put", step.key)
                results.append({name: text, "version": next(self._numbers)})
                self.changes += 1
            elif isinstance(step, DeleteKeys):
                results.append({"deleted": next(self._numbers)})
                self.changes += results[-1]["deleted"]
            else:
                results.append({})
                self.reads.append(Read(step, results[-1], self.changes))
        return {"succeeded": holds, "results": results}

    def read(self, trees: Trees, read: Read) -> None:
        """Raises kv.RevisionUnavailable where history does not reach back."""
        changes = read.changes if self.changes else None
        if isinstance(read.step, Get):
            item = get(trees, read.step.key, self.revision, changes)
            read.into["item"] = None if item is None else self._fitted(item)
            return
        page = list_page(trees, read.step.prefix, limit=read.step.limit, revision=self.revision, changes=changes)
        read.into.update(items=[self._fitted(item) for item in page.items], more=page.more)

    def _fitted(self, item: KeyValue) -> dict[str, Any]:
        """A value for which the answer has no room is left out, and said to be: the transaction has taken effect."""
        self._left -= len(item.key) + len(item.value) + 100
        return envelope(item) if self._left >= 0 else {**envelope(item, with_value=False), "value_omitted": True}


msgspec.json.Decoder(Body)  # the types refer to each other: a mistake shows at the start
