"""Computes a digest of a function and of the code and constants that it uses, without calling it.

A member has only its own version of the class, so it compares digests to learn whether an index function has changed.
The digest covers bytecode, defaults, closures and global names. Of a module, a class or an instance, it covers only
the attributes that this code names, so adding a field or an Enum member does not change it. File names, line numbers
and the names of the user's modules are not covered. A different Python version usually gives a different digest.
"""

import dis
import enum
import functools
import hashlib
import re
import sys
import types
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

# Python calls these methods although the code does not name them.
_IMPLICIT: Final = frozenset(
    f"__{name}__" for name in ("bool", "call", "contains", "format", "getattr", "getitem", "int", "iter", "len", "str")
)
_INITIALIZERS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")
_LIBRARIES: Final = sys.stdlib_module_names | {"attr", "msgspec", "oarlock", "pydantic", "pydantic_core"}
_MAX_OBJECTS: Final = 100_000


class Analysis(NamedTuple):
    digest: str
    """The digest, or an empty string if the function cannot be analyzed."""
    names: frozenset[str]
    """The attribute names, global names and identifier-like strings in the analyzed code."""


def analyze(function: object, classes: Mapping[type, Collection[str]]) -> Analysis:
    """Analyzes a function. `classes` maps each class that its arguments may contain to the names of its fields."""
    walk = _Walk(classes)
    try:
        parts = walk.describe(function), walk.attributes()
    except Exception:  # There are too many objects, or an object such as a lazy proxy cannot be inspected.
        return Analysis("", frozenset(walk.names))
    return Analysis(hashlib.sha256(repr(parts).encode()).hexdigest()[:32], frozenset(walk.names))


def _is_library(module: object) -> bool:
    return isinstance(module, str) and module.partition(".")[0] in _LIBRARIES


class _Walk:
    def __init__(self, classes: Mapping[type, Collection[str]]) -> None:
        self.names: set[str] = set()
        self._fields = {name for names in classes.values() for name in names}
        self._classes = classes
        self._owners: dict[int, Any] = {id(cls): cls for cls in classes}
        self._labels: dict[int, int] = {}  # Owners are numbered in the order in which the code refers to them.
        self._named_classes: set[int] = set()  # the classes that the code may call
        self._path: list[int] = []
        self._count = 0

    def attributes(self) -> list[str]:
        """Describes the named attributes of all modules, classes and instances, until no further name turns up."""
        found: dict[tuple[int, str], str] = {}
        while pending := [
            (key, name, values)
            for key, owner in list(self._owners.items())
            for name, values in self._used_attributes(owner)
            if (key, name) not in found
        ]:
            for key, name, values in pending:
                found[key, name] = repr((self._labels.get(key), name, self.describe(values)))
        return sorted({*found.values(), *(self.names & self._fields)})

    def _used_attributes(self, owner: Any) -> Iterable[tuple[str, list[Any]]]:
        names = self.names | _IMPLICIT
        spaces = [getattr(owner, "__dict__", {})]
        if isinstance(owner, type):
            bases = [base for base in owner.__mro__[1:] if not _is_library(base.__module__)]
            spaces += [*map(vars, bases), vars(owner).get("_member_map_", {})]
            if owner in self._classes:
                names -= set(self._classes[owner])
                names |= {name for name in _INITIALIZERS if self._sets_used_attribute(getattr(owner, name, None))}
            elif id(owner) in self._named_classes and not issubclass(owner, enum.Enum):
                names |= {"__init__", "__new__", *_INITIALIZERS}
        for name in sorted(names):
            values = [space[name] for space in spaces if name in space]
            if name in _IMPLICIT:  # An Enum copies some of these methods from its base classes.
                values = [value for value in values if not _is_library(getattr(value, "__module__", "builtins"))]
            if values:
                yield name, values

    def _sets_used_attribute(self, initializer: Any) -> bool:
        """Returns True if a method such as `__post_init__` may compute a used attribute that is not a stored field."""
        code = getattr(initializer, "__code__", None)
        return code is not None and not (self.names - self._fields).isdisjoint((*code.co_names, *code.co_consts))

    def describe(self, value: Any) -> object:
        """Returns nested lists and tuples whose `repr` is the same in every process."""
        self._count += 1
        if self._count > _MAX_OBJECTS:
            raise RecursionError
        if type(value) is str:  # `getattr` and `attrgetter` take names as strings.
            self.names.update(part for part in value.split(".") if part.isidentifier())
        if value is None or type(value) in (str, bytes, bool, int, float):
            return value
        if id(value) in self._path:
            return "cycle", self._path.index(id(value))
        self._path.append(id(value))
        description = self._describe_object(value)
        self._path.pop()
        return description

    def _describe_object(self, value: Any) -> object:
        if isinstance(value, enum.Enum):
            return "member", self.describe((type(value), value.name, value.value))
        if isinstance(value, (tuple, list)):
            return [self.describe(item) for item in value]
        if isinstance(value, (set, frozenset)):
            return "set", sorted(repr(self.describe(item)) for item in value)
        if isinstance(value, (dict, types.MappingProxyType)):
            return "dict", self.describe(list(value.items()))
        if isinstance(value, types.CodeType):
            self.names.update(value.co_names)
            return value.co_code, value.co_exceptiontable, value.co_names, self.describe(value.co_consts)
        if isinstance(value, types.FunctionType):
            return self._describe_function(value)
        if isinstance(value, types.ModuleType):
            return value.__name__ if _is_library(value.__name__) else self._add_owner(value)
        if isinstance(value, type):
            self._named_classes.add(id(value))
            is_known = _is_library(value.__module__) and value not in self._classes
            return value.__qualname__ if is_known else self._add_owner(value)
        if not _is_library(type(value).__module__) and hasattr(value, "__dict__"):
            return self._add_owner(value), self._add_owner(type(value))
        return self.describe((type(value), _content(value)))

    def _describe_function(self, function: types.FunctionType) -> object:
        scope = function.__globals__
        if _is_library(scope.get("__name__")):
            return scope["__name__"], function.__qualname__, self.describe(getattr(function, "__wrapped__", None))
        used = [scope.get(name) for name in _global_names(function.__code__)]
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # The variable has no value yet.
                used.append(cell.cell_contents)
        return self.describe((function.__code__, function.__defaults__, function.__kwdefaults__, used))

    def _add_owner(self, owner: object) -> object:
        self._owners.setdefault(id(owner), owner)
        return "owner", self._labels.setdefault(id(owner), len(self._labels))


def _global_names(code: types.CodeType) -> list[str]:
    names = [step.argval for step in dis.get_instructions(code) if step.opname in ("LOAD_GLOBAL", "LOAD_NAME")]
    nested = [name for inner in code.co_consts if isinstance(inner, types.CodeType) for name in _global_names(inner)]
    return list(dict.fromkeys(names + nested))


def _content(value: Any) -> object:
    """Returns the objects that determine the behavior of an object such as a property, a `partial` or a `Decimal`."""
    if isinstance(value, property):
        return value.fget
    if isinstance(value, functools.cached_property):
        return value.func
    if isinstance(value, types.MethodType):
        return value.__func__, value.__self__
    if isinstance(value, re.Pattern):
        return value.pattern, value.flags
    with suppress(Exception):  # An object that cannot be pickled, such as a lock, is identified by its class.
        return value.__wrapped__ if hasattr(value, "__wrapped__") else value.__reduce_ex__(4)
    return None
