"""Defines the `Node` class that converts values of union types.

Alternatives are grouped by the kind of their data, such as string or object. A value of the first alternative in a
group is stored as if there were no union. Old rows therefore stay readable if a new version of a class changes the type
`A` to `A | B`. A value of a later alternative is stored with the position of that alternative in the group, and not
with its name. The classes in a union can therefore be renamed, but not reordered. The position can be omitted for
Literals and for tagged Structs, because their data already identifies the alternative. See `_count_unranked` for the
exact conditions.

In JSON, a value is read as the first alternative that accepts it. If that would be the wrong alternative, the writer
adds the key `$type`, which names the correct one.
"""

from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any

import msgspec

from oarlock.codec import wire
from oarlock.codec.node import (
    REQUEST,
    RESPONSE,
    STORED,
    TYPE_KEY,
    VALUE_KEY,
    Mismatch,
    Mode,
    Node,
    UnknownField,
    Wrapper,
    changed,
    core_of,
)
from oarlock.codec.types.records import Fielded
from oarlock.codec.types.scalars import BOOLEAN, INTEGER, NONE, STRING, Binary, Constants

parse_request = msgspec.json.Decoder(float_hook=Decimal).decode


class Union(Node):
    """The node for a union or a type alias. For a recursive alias, `alias` holds the alias's name."""

    def __init__(self, members: Iterable[Node] = ()) -> None:
        self.members = list(members)
        self.alias = ""
        self.identity: Any = None
        self.alternatives: list[Node] = []

    def children(self) -> Iterable[Node]:
        return self.members

    def finish(self) -> None:
        flat = list(
            {id(option): option for member in self.members for option in _flatten_alternatives(member)}.values()
        )
        self.alternatives = flat
        self.name = self.alias or " | ".join(option.name for option in flat)
        self.kinds = frozenset().union(*(option.kinds for option in flat))
        self.classes = tuple(dict.fromkeys(cls for option in flat for cls in option.classes))
        self.groups = {kind: [option for option in flat if kind in option.kinds] for kind in self.kinds}
        self._unranked = {kind: _count_unranked(group) for kind, group in self.groups.items()}
        self.is_ranked = any(self._unranked[kind] < len(group) for kind, group in self.groups.items())
        self.native = self.regular = not self.is_ranked
        self._by_class = {cls: [option for option in flat if cls in option.classes] for cls in self.classes}
        self.passes = frozenset(
            cls
            for cls, (option, *_) in self._by_class.items()
            if cls in option.passes and not self._rank(option, cls())
        )
        others = [option for option in flat if option is not NONE]
        self._optional = others[0] if len(others) == 1 and len(flat) == 2 else None
        self.labels: list[str] = []
        for option in flat:
            self.labels.append(option.name if option.name not in self.labels else f"{option.name}#{len(self.labels)}")

    def _rank(self, alternative: Node, data: Any) -> int:
        """Returns the number to store with `data`, so that the decoder can select the right alternative of the union.

        Returns 0 if the decoder can identify the alternative from `data` alone.
        """
        kind = wire.kind_of(data)
        rank = self.groups[kind].index(alternative)
        return rank if rank >= self._unranked[kind] else 0

    def choose(self, value: Any, depth: int, mode: Mode) -> tuple[Node, Any, int]:
        """Selects the union's alternative for a value.

        Returns the alternative's node, the converted value, and the number that identifies the alternative in stored
        data.
        """
        alternative, data = self._first_writer(value, depth, mode)
        return alternative, data, self._rank(alternative, data) if self.is_ranked and not mode.json else 0

    def _first_writer(self, value: Any, depth: int, mode: Mode) -> tuple[Node, Any]:
        exact = self._by_class.get(type(value), ())
        if len(exact) == 1 and type(value) not in (str, int):
            return exact[0], exact[0].write(value, depth, mode)
        if len(exact) > 1 and type(value) is dict:
            exact = [candidate for candidate in exact if candidate.distance(value, STORED) is not None] or exact
        candidates = [*exact, *(candidate for candidate in self.alternatives if type(value) not in candidate.classes)]
        errors = []
        for attempt in (changed(mode, lenient=False), mode) if mode.lenient else (mode,):
            for candidate in candidates:
                try:
                    return candidate, candidate.write(value, depth, attempt)
                except Mismatch as error:
                    is_close = error.path or type(error) is UnknownField or isinstance(value, candidate.classes)
                    if is_close or candidate in exact:
                        errors.append(error)
        raise _deepest_mismatch(errors) or self.unexpected(value)

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if self._optional is not None:
            return None if value is None else self._optional.write(value, depth, mode)
        alternative, data, rank = self.choose(value, depth, mode)
        if mode.json:
            return self._add_label(alternative, data, mode)
        return wire.extension(wire.Code.CHOICE, [rank, data]) if rank else data

    def _add_label(self, alternative: Node, data: Any, mode: Mode) -> Any:
        """Adds the name of the alternative to JSON data, if a reader would otherwise select a different alternative."""
        core, kind = core_of(alternative), wire.kind_of(data)
        has_rivals = len(self.groups.get(kind, ())) > self._unranked.get(kind, 0)
        is_needed = mode.in_model and has_rivals and not (kind == "object" and isinstance(core, Fielded))
        if not is_needed and not self._is_misread(alternative, data, REQUEST if mode.request else RESPONSE):
            return data
        label = self.labels[self.alternatives.index(alternative)]
        if isinstance(core, Fielded) and type(data) is dict and label == core.name:
            return {TYPE_KEY: label, **data}
        return {TYPE_KEY: label, VALUE_KEY: data}

    def _is_misread(self, alternative: Node, data: Any, reading: Mode) -> bool:
        if type(data) is dict and TYPE_KEY in data:
            return True
        parsed = msgspec.UNSET
        for rival in self.order_candidates(data, wire.kind_of(data), reading):
            if rival is alternative:
                return False
            if _is_transparent(rival) and _is_transparent(alternative):
                continue
            if parsed is msgspec.UNSET:
                parsed = parse_request(msgspec.json.encode(data))
            try:
                rival.read(parsed, reading)
            except Mismatch:
                continue
            return True
        return True

    def order_candidates(self, data: Any, kind: str, mode: Mode) -> list[Node]:
        """Returns the alternatives that might match the JSON value `data`, in the order in which to try them."""
        ranked = []
        for candidate in self.alternatives:
            distance = candidate.distance(data, mode)
            if distance is not None:
                core = core_of(candidate)
                generality = 2 if isinstance(core, Binary) else 1 if core is STRING else 0
                ranked.append(
                    ((kind not in candidate.kinds, distance, generality, Decimal in candidate.classes), candidate)
                )
        return [candidate for _, candidate in sorted(ranked, key=lambda pair: pair[0])]

    def read(self, data: Any, mode: Mode) -> Any:
        if self._optional is not None and not mode.text:
            return None if data is None else self._optional.read(data, mode)
        if mode.json:
            return self._read_json(data, mode)
        if type(data) is wire.Choice:
            group = self.groups.get(wire.kind_of(data.data), [])
            if data.rank not in range(len(group)):
                raise Mismatch(f"The value has a type that `{self.name}` does not include")
            return group[data.rank].read(data.data, mode)
        kind = wire.kind_of(data)
        if kind not in self.groups or mode.fresh:
            return self._first_reader(self.order_candidates(data, kind, mode), data, kind, mode)
        return self._first_reader(self.groups[kind][: self._unranked[kind]], data, kind, mode)

    def _read_json(self, data: Any, mode: Mode) -> Any:
        if type(data) is dict and TYPE_KEY in data and (self.is_ranked or data.keys() == {TYPE_KEY, VALUE_KEY}):
            if data[TYPE_KEY] not in self.labels:
                raise Mismatch(f"Expected one of {', '.join(self.labels)}", f".{TYPE_KEY}")
            content = {key: item for key, item in data.items() if key != TYPE_KEY}
            alternative = self.alternatives[self.labels.index(data[TYPE_KEY])]
            return alternative.read(content[VALUE_KEY] if content.keys() == {VALUE_KEY} else content, mode)
        kind = "number" if type(data) is Decimal else wire.kind_of(data)
        candidates = self.order_candidates(data, kind, mode)
        if mode.text:
            try:
                return self._first_reader(candidates, data, kind, changed(mode, text=False))
            except Mismatch:
                candidates.sort(key=lambda candidate: (candidate is not NONE, "integer" not in candidate.kinds))
        if kind not in ("array", "object"):
            return self._first_reader(candidates, data, kind, mode)
        attempts = mode.attempts
        if attempts is None:
            mode = changed(mode, attempts=(attempts := {}))
        key = id(self), id(data)
        if key not in attempts:
            try:
                attempts[key] = data, self._first_reader(candidates, data, kind, mode)
            except Mismatch as error:
                attempts[key] = data, error
        outcome = attempts[key][1]
        if isinstance(outcome, Mismatch):
            raise Mismatch(outcome.reason, *outcome.path)
        return outcome

    def _first_reader(self, candidates: list[Node], data: Any, kind: str, mode: Mode) -> Any:
        errors = []
        for candidate in candidates:
            try:
                return candidate.read(data, mode)
            except Mismatch as error:
                if kind in candidate.kinds or not error.reason.startswith(f"Expected `{candidate.name}`, got"):
                    errors.append(error)
        if not errors and kind in self.kinds:
            raise Mismatch(f"Expected `{self.name}`, but the tag that selects the class is missing or invalid")
        raise _deepest_mismatch(errors) or self.unexpected(data, mode)


def _deepest_mismatch(errors: list[Mismatch]) -> Mismatch | None:
    """Returns the error of the alternative that came closest to matching."""
    return max(errors, key=lambda error: len(error.path), default=None)


def _flatten_alternatives(node: Node) -> Iterator[Node]:
    if isinstance(node, Union):
        for member in node.members:
            yield from _flatten_alternatives(member)
    elif isinstance(node, Wrapper) and isinstance(core_of(node), Union):
        for inner in _flatten_alternatives(node.inner):
            yield node.around(inner)
    else:
        yield node


def _is_transparent(node: Node) -> bool:
    """Returns True if the values of a type are stored without conversion.

    If a union has several such alternatives, it does not matter which of them decodes a value.
    """
    core = core_of(node)
    is_primitive = set(node.classes) <= {type(None), bool, int, str}
    return is_primitive and (core in (NONE, BOOLEAN, INTEGER, STRING) or isinstance(core, Constants))


def identifies_itself(node: Node) -> bool:
    """Returns True if a union can store values of this type without recording which alternative they belong to.

    That is the case for a tagged Struct, and for types such as `int` and `str`, whose values need no conversion.
    """
    return _is_transparent(node) or (isinstance(node, Fielded) and node.tag_field is not None)


def _count_unranked(group: list[Node]) -> int:
    """Counts how many alternatives at the start of `group` can be stored without their position in the group.

    The first alternative always counts. A later alternative counts if it has the same tag field as the first, and a tag
    that no earlier alternative has. It also counts if both it and the first alternative are stored without conversion.
    Counting stops at the first alternative that meets neither condition.
    """
    tags = [(core.tag_field, core.tag) if isinstance(core, Fielded) else (None, None) for core in map(core_of, group)]
    for count in range(1, len(group)):
        has_own_tag = tags[count][0] is not None and tags[count][0] == tags[0][0] and tags[count] not in tags[:count]
        if not has_own_tag and not (_is_transparent(group[0]) and _is_transparent(group[count])):
            return count
    return len(group)
