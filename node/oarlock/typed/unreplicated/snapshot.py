"""Remembers the content of mutable objects, in order to detect and undo changes to them.

A snapshot pairs each reachable container with a shallow copy. Python compares elements by identity first, so comparing
unchanged objects is one call into C, and runs no user code.

A snapshot enters containers, records and the instances of the application's own classes. It does not enter a library's
other objects, such as loggers, compiled patterns, locks and clients, whose internal state may change freely.
"""

import copy
import enum
import functools
import itertools
import sys
import types
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from oarlock.codec.node import is_record

MAX_OBJECTS: Final = 100_000  # See safety rule 33 (bounded resources).

_CONTAINERS: Final = (dict, list, set, deque, bytearray, defaultdict, OrderedDict, Counter)
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_UNSET: Final = object()


@functools.lru_cache(maxsize=1024)
def is_application_module(name: str, home: str) -> bool:
    """Returns False for the standard library and installed packages, except for the state machine's package `home`."""
    package = name.partition(".")[0]
    if package == home:
        return True
    file = getattr(sys.modules.get(name) or sys.modules.get(package), "__file__", None) or ""
    is_installed = "site-packages" in file or "dist-packages" in file
    return package not in sys.stdlib_module_names and package != "oarlock" and not is_installed


class Attributes:
    """A live view of some attributes of an object, which can be compared with the dict that `copy` has returned."""

    def __init__(self, owner: object, names: Collection[str]) -> None:
        self.owner, self._names = owner, names

    def copy(self) -> dict[str, Any]:
        return {name: getattr(self.owner, name, _UNSET) for name in self._names}

    def __eq__(self, saved: object) -> bool:
        return self.copy() == saved

    __hash__ = object.__hash__


class _Position:
    """A live view of the position of an `itertools.count`, which cannot be restored."""

    def __init__(self, counter: object) -> None:
        self._counter = counter

    def __eq__(self, saved: object) -> bool:
        return repr(self._counter) == saved

    __hash__ = object.__hash__


class Snapshot:
    """The content of some objects at one time. `home` is the top-level package of the state machine."""

    def __init__(self, home: str) -> None:
        self.size = 0  # the number of elements that one comparison reads
        self._home = home
        self._seen: set[int] = set()
        self._live: list[Any] = []
        self._saved: list[Any] = []
        self._origins: list[tuple[str, object]] = []  # the label and the owner of each element of `_live`

    def add_class(self, cls: type) -> None:
        """Remembers which objects the attributes of a class refer to, but not the content of those objects."""
        self._remember(cls.__name__, cls, vars(cls), dict(vars(cls)))

    def add(self, label: str, root: object, max_size: float = float("inf")) -> None:
        """Remembers everything that is reachable from `root`, or stops once `size` exceeds `max_size`."""
        pending = [root]
        while pending and len(self._live) < MAX_OBJECTS and self.size <= max_size:
            value = pending.pop()
            if type(value) not in _SCALARS and id(value) not in self._seen:
                self._seen.add(id(value))
                with suppress(Exception):  # An object such as a lazy proxy may not allow the inspection.
                    pending += self._enter(label, value)

    def _remember(self, label: str, owner: object, live: object, saved: object) -> None:
        self._live.append(live)
        self._saved.append(saved)
        self._origins.append((label, owner))

    def _enter(self, label: str, value: Any) -> Iterator[Any]:
        """Remembers one object, and yields the objects in it."""
        cls = type(value)
        if issubclass(cls, (type, enum.Enum, types.ModuleType)):
            return
        if cls is itertools.count:
            self._remember(label, value, _Position(value), repr(value))
        is_own = is_application_module(str(cls.__module__), self._home)
        if issubclass(cls, (tuple, frozenset, types.MappingProxyType)):
            yield from _parts(value)
        for live in self._views(value, is_own=is_own):
            saved = copy.copy(live) if type(live) in _CONTAINERS else _plain_copy(live)
            self._remember(label, value, live, saved)
            self.size += 1 + len(saved)
            yield from _parts(saved)

    def _views(self, value: Any, *, is_own: bool) -> Iterator[Any]:
        cls = type(value)
        if cls in _CONTAINERS or cls is Attributes:
            yield value
        elif is_own or is_record(value) or cls is types.SimpleNamespace or cls.__module__ == "collections":
            if issubclass(cls, _CONTAINERS):
                yield value
            if type(attributes := getattr(value, "__dict__", None)) is dict:
                yield attributes
            if slots := [name for name in _slots(cls) if not name.startswith("__")]:
                yield Attributes(value, slots)

    def is_unchanged(self) -> bool:
        return _are_equal(self._live, self._saved)

    def changes(self, *, undo: bool) -> list[str]:
        """Returns the labels of the changed objects. A filled cache, such as a `cached_property`, does not count."""
        labels: list[str] = []
        for live, saved, (label, owner) in zip(self._live, self._saved, self._origins, strict=True):
            if _are_equal(live, saved):
                continue
            if isinstance(owner, type):
                names = [name for name in _changed_keys(live, saved) if not name.startswith("__")]
                labels += [f"{label}.{name}" for name in names]
                for name in names if undo else ():
                    with suppress(AttributeError):  # Another thread may have undone the same change.
                        setattr(owner, name, saved[name]) if name in saved else delattr(owner, name)
            elif not _has_only_filled_cache(owner, live, saved):
                labels.append(label)
                if undo:
                    _restore(live, saved)
            elif undo and isinstance(live, defaultdict):
                _restore(live, saved)
        return list(dict.fromkeys(labels))


def _parts(container: Any) -> Iterable[Any]:
    parts = container.values() if isinstance(container, (dict, types.MappingProxyType)) else container
    return () if _SCALARS.issuperset(map(type, parts)) else list(parts)


def _plain_copy(live: Any) -> Any:
    """Copies `Attributes`, or an instance of a subclass of a container, whose constructor may have any signature."""
    if isinstance(live, Attributes):
        return live.copy()
    return next(cls for cls in _CONTAINERS if isinstance(live, cls))(live)


def _slots(cls: type) -> Iterator[str]:
    for base in cls.__mro__:
        yield from (name for name, member in vars(base).items() if type(member) is types.MemberDescriptorType)


def _are_equal(live: object, saved: object) -> bool:
    try:
        return bool(live == saved)
    except Exception:  # A replaced element, such as an array, may not support the comparison.
        return False


def _changed_keys(live: Any, saved: dict[Any, Any]) -> list[Any]:
    now = dict(live)
    return [key for key in now | saved if not _are_equal([now.get(key, _UNSET)], [saved.get(key, _UNSET)])]


def _has_only_filled_cache(owner: object, live: Any, saved: Any) -> bool:
    """Returns True if a mere read explains the change, as for a missing key of a `defaultdict`."""
    if not isinstance(live, dict) or not (keys := _changed_keys(live, saved)) or any(key in saved for key in keys):
        return False
    if isinstance(live, defaultdict) and live.default_factory is not None:
        return all(_are_equal(live[key], live.default_factory()) for key in keys)
    members = (getattr(type(owner), str(key), None) for key in keys)
    return all(isinstance(member, functools.cached_property) for member in members)


def _restore(live: Any, saved: Any) -> None:
    if isinstance(live, Attributes):
        is_struct = isinstance(live.owner, msgspec.Struct)
        assign: Any = msgspec.structs.force_setattr if is_struct else object.__setattr__
        for name in _changed_keys(live.copy(), saved):
            with suppress(AttributeError):  # Another thread may have undone the same change.
                delattr(live.owner, name) if saved[name] is _UNSET else assign(live.owner, name, saved[name])
    elif isinstance(live, dict):  # A query may be reading the other keys in its own thread.
        for key in _changed_keys(live, saved):
            live.__setitem__(key, saved[key]) if key in saved else live.pop(key, None)
    elif isinstance(live, set):
        live.symmetric_difference_update(live ^ saved)
    elif isinstance(live, deque):
        deque.__init__(live, saved, live.maxlen)  # This is one step, so two threads cannot both append.
    elif isinstance(live, (list, bytearray)):
        live[:] = saved
