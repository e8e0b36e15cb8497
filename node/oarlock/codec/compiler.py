"""Compiles a declared type into a graph of `Node` objects, each of which converts the values of one type."""

import collections
import enum
import types
import typing
from collections import abc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Annotated, Any

import msgspec

from oarlock.codec import hints
from oarlock.codec.node import Node, Wrapper, core_of, walk
from oarlock.codec.types import classes, removal
from oarlock.codec.types.containers import Collection, Dict, FixedTuple
from oarlock.codec.types.limits import Limited, limits_of
from oarlock.codec.types.records import MISSING, Field, Fielded, Record, TypedMapping
from oarlock.codec.types.scalars import BYTES, INTEGER, NONE, SCALARS, STRING, Constants, RawData, Text
from oarlock.codec.types.unions import Union
from oarlock.codec.types.untyped import ANY, Untyped, is_text_class

# Each entry holds the class that decoding returns by default, and the other classes that the declared type accepts.
_COLLECTIONS: dict[Any, tuple[type, tuple[type, ...]]] = {
    **{cls: (cls, ()) for cls in (list, tuple, set, frozenset, collections.deque)},
    **dict.fromkeys((abc.Set, abc.MutableSet), (set, ())),
    abc.MutableSequence: (list, (collections.deque,)),
    abc.Sequence: (list, (tuple, collections.deque)),
    abc.Collection: (list, (tuple, collections.deque, set, frozenset)),
}
_MAPPINGS: dict[Any, type] = {
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping), dict),
    **{cls: cls for cls in (collections.OrderedDict, collections.defaultdict, collections.Counter)},
}
_QUALIFIERS = ("Final", "Required", "NotRequired", "ReadOnly")


class Unsupported(TypeError):
    """A declared type cannot be stored. The message states the remedy."""


@contextmanager
def _explain_errors(path: str) -> Iterator[None]:
    try:
        yield
    except NameError as error:
        raise Unsupported(f"{error}, but the type of `{path}` uses it; define that name at module level") from None
    except RecursionError:
        raise Unsupported(f"the type of `{path}` expands without end; use a simpler generic type") from None


class Compiler:
    """Builds the `Node` objects for the types of one table, `Value` or method signature.

    Pass the resulting node to the module-level function `finish_nodes` before you use the node.
    """

    def __init__(self) -> None:
        self._known: list[tuple[Any, Node]] = []  # This is not a dict, because `Annotated` types can be unhashable.

    def compile(self, declared: Any, path: str) -> Node:
        """Returns the node for a type.

        Raises TypeError if values of that type cannot be stored and read back unchanged. `path` names the table, field
        or parameter that has the type, for use in error messages.
        """
        with _explain_errors(path):
            return self._node(declared, path)

    def parameter(self, declaration: classes.Declaration, declared: Any) -> Field:
        """Compiles a parameter of a command or query. Raises TypeError if its type cannot be stored."""
        with _explain_errors(declaration.name):
            return self.field(declaration, declared, declaration.name)

    def _node(self, declared: Any, path: str) -> Node:
        origin, arguments = typing.get_origin(declared) or declared, typing.get_args(declared)
        if declared is Any:
            return ANY
        if declared is None:
            return NONE
        if declared is hints.UNRESOLVED:
            return Untyped(always_loose=True)
        if origin is Annotated:
            return self._annotated(arguments[0], arguments[1:], path)
        if origin in (typing.Union, types.UnionType):
            return self._union(arguments, path)
        if isinstance(declared, typing.TypeVar):
            bounds = declared.__constraints__ or (declared.__bound__ or Any,)
            return self._union([hints.evaluate(bound, hints.module_namespace(declared)) for bound in bounds], path)
        if hasattr(declared, "__supertype__"):
            return self._node(declared.__supertype__, path)
        if hints.is_alias(origin):
            return self._alias(declared, origin, arguments, path)
        if isinstance(origin, type):
            return self._class(declared, origin, arguments, path)
        special = getattr(origin, "_name", "")
        if special in _QUALIFIERS:
            return self._node(arguments[0] if arguments else Any, path)
        if special == "Literal":
            return Constants(arguments)
        if special == "LiteralString":
            return STRING
        if type(declared).__name__ == "PydanticRecursiveRef":
            for _, known in reversed(self._known):
                if isinstance(known, Record) and known.is_meant_by(declared.type_ref):
                    return known
        raise _unsupported(declared, path)

    def _union(self, members: Sequence[Any], path: str) -> Node:
        nodes = [self._node(member, path) for member in members if member is not msgspec.UnsetType]
        return ANY if ANY in nodes else nodes[0] if len(nodes) == 1 else Union(nodes)

    def _annotated(self, declared: Any, metadata: Sequence[Any], path: str) -> Node:
        metas = [part for part in metadata if isinstance(part, msgspec.Meta)]
        keywords = {name: item for part in metas for name, item in (part.extra_json_schema or {}).items()}
        try:
            node = self._node(declared, path)
        except Unsupported:
            if not keywords or removal.REMOVED in keywords:
                raise
            node = ANY  # Release 0.2.0 accepted any class that came with its own schema.
        if metas:
            documentation = ("title", "description", "examples")
            keywords |= {name: text for part in metas for name in documentation if (text := getattr(part, name))}
            limits = {name: limit for part in metas for name, limit in limits_of(part).items()}
            if limits and isinstance(node, Union) and not node.alias:
                is_removed = keywords.pop(removal.REMOVED, False)
                node = Union(part if part is NONE else Limited(part, limits, keywords) for part in node.members)
                node = Limited(node, {}, {removal.REMOVED: True}) if is_removed else node
            else:
                node = Limited(node, limits, keywords)
        if checked := [part for part in metadata if _is_for_pydantic(part)]:
            from oarlock.codec.types.validators import Validated

            node = Validated(node, checked)
        return node

    def _find(self, identity: Any) -> Node | None:
        return next((node for known, node in self._known if known == identity), None)

    def _deferred(self, identity: Any, name: str, declared: Any, metadata: Sequence[Any], path: str) -> Node:
        """Compiles an alias, or a similar type that is only a name for another type. The alias may be recursive."""
        cached = self._find(identity)
        if isinstance(cached, Union) and not cached.members:
            cached.name, cached.alias, cached.identity = name, name, identity
        if cached is not None:
            return cached
        placeholder, position = Union(), len(self._known)
        self._known.append((identity, placeholder))
        node = self._annotated(declared, metadata, path)
        placeholder.members.append(node)
        if not placeholder.alias:
            self._known[position] = identity, node
        return self._known[position][1]

    def _alias(self, declared: Any, alias: Any, arguments: tuple[Any, ...], path: str) -> Node:
        if alias.__name__ == "JsonValue" and alias.__module__.startswith("pydantic"):
            return ANY
        value = hints.evaluate(alias.__value__, {alias.__name__: alias, **hints.module_namespace(alias)})
        value = hints.substitute(value, dict(zip(alias.__type_params__, arguments, strict=False)))
        return self._deferred(declared, alias.__name__, value, (), path)

    def _class(self, declared: Any, cls: type, arguments: tuple[Any, ...], path: str) -> Node:
        if cls in SCALARS:
            return SCALARS[cls]
        if cls is msgspec.Raw:
            return RawData()
        if cls is tuple and hasattr(declared, "__args__") and arguments[1:] != (...,):
            return FixedTuple([self._node(argument, path) for argument in arguments])
        if cls in _COLLECTIONS:
            default, others = _COLLECTIONS[cls]
            return Collection(default, self._node(arguments[0] if arguments else Any, path), others)
        if cls in _MAPPINGS:
            if arguments and arguments[0] in (object, abc.Hashable, typing.Hashable):
                arguments = (Any, *arguments[1:])
            key, value, *_ = (*(self._node(argument, path) for argument in arguments), ANY, ANY)
            return Dict(_MAPPINGS[cls], key, INTEGER if cls is collections.Counter else value)
        if hasattr(cls, "__pydantic_fields__"):
            return self._model(declared, cls, arguments, path)
        if (cached := self._find(declared)) is not None:
            return cached
        if issubclass(cls, enum.Enum):
            self._known.append((declared, constants := Constants(cls, cls)))
            return constants
        if issubclass(cls, dict) and hasattr(cls, "__total__"):
            return self._typed_dict(declared, cls, arguments)
        if classes.is_record_class(cls):
            return self._record(declared, cls, arguments)
        if is_text_class(cls):
            return Text(cls)
        if cls.__module__.startswith("pydantic.") and (node := _pydantic_scalar(cls)) is not None:
            return node
        raise _unsupported(declared, path)

    def field(self, declaration: classes.Declaration, declared: Any, path: str) -> Field:
        name, key, default, factory, is_volatile, init = declaration
        node = usable = self._node(declared, path)
        if default is None and not _is_optional(node):  # This supports the common form `name: str = None`.
            usable = Union([node, NONE])
        required = default is MISSING and factory is None
        return Field(name, usable, node, key, key, key, required, default, factory, is_volatile, init)

    def _register(self, node: Fielded) -> None:
        self._known.append((node.identity, node))

    def _record(self, declared: Any, cls: type, arguments: tuple[Any, ...]) -> Node:
        self._register(node := Record(cls, _name(cls, arguments), declared))
        classes.configure(node)
        declarations = classes.declarations(cls)
        types_ = hints.class_hints(cls, arguments, [declaration.name for declaration in declarations])
        node.fields = [
            self.field(declaration, types_[declaration.name], f"{cls.__name__}.{declaration.name}")
            for declaration in declarations
        ]
        return node

    def _typed_dict(self, declared: Any, cls: Any, arguments: tuple[Any, ...]) -> Node:
        self._register(node := TypedMapping(cls, _name(cls, arguments), declared))
        for name, hint in hints.class_hints(cls, arguments, sorted(cls.__annotations__)).items():
            field = self.field(classes.Declaration(name, name), hint, f"{cls.__name__}.{name}")
            field.required = _is_required(hint, name in cls.__required_keys__)
            node.fields.append(field)
        return node

    def _model(self, declared: Any, cls: type, arguments: tuple[Any, ...], path: str) -> Node:
        from oarlock.codec.types import models

        fields = models.fields_of(cls)
        if getattr(cls, "__pydantic_root_model__", False):
            root = fields["root"]
            return models.Root(cls, self._deferred(declared, cls.__name__, root.annotation, root.metadata, path))
        if (cached := self._find(declared)) is not None:
            return cached
        self._register(node := models.Model(cls, _name(cls, arguments), declared))
        if classes.is_record_class(cls):
            classes.configure(node)
        bindings = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
        for name, info in fields.items():
            if not info.init_var:
                hint = hints.substitute(info.annotation, bindings)
                hint = Annotated[hint, *info.metadata] if info.metadata else hint
                node.fields.append(self.field(models.declaration(name, info), hint, f"{cls.__name__}.{name}"))
                node.apply_aliases(node.fields[-1], info)
        node.computed = tuple(Field(name, ANY, ANY, name, key, key, True) for name, key in node.computed_fields())
        return node


def finish_nodes(root: Node) -> list[Node]:
    """Calls `finish_nodes` on every node that is reachable from `root`, and returns those nodes.

    Raises TypeError for a type that cannot be stored.
    """
    nodes = walk(root)
    finished: set[Node] = set()
    try:
        for part in nodes:
            _finish_after_parts(part, finished)
        if any(isinstance(part, Union) and part.alias for part in nodes):
            for part in nodes:  # The parts of a recursive alias were finished before the alias itself.
                part.finish()
    except RecursionError:
        raise Unsupported("a type alias cannot be one of its own alternatives") from None
    for part in nodes:
        if isinstance(part, Dict) and part.cls is collections.defaultdict and part.value.empty is None:
            raise Unsupported(
                f"a defaultdict of `{part.value.name}` cannot be stored, because its default cannot be derived from"
                " that type; use a dict and `setdefault`"
            )
    if reason := removal.misuse(nodes):
        raise Unsupported(reason)
    return nodes


def _finish_after_parts(node: Node, finished: set[Node]) -> None:
    """Calls `finish_nodes` on a node's children before the node itself, because the node copies attributes from them.

    A recursive type makes the graph cyclic, but every cycle contains a record, such as a dataclass, or a type alias.
    Records and aliases can be finished before their children. A record needs no attributes from its fields, and an
    alias needs only its name, which it already has.
    """
    if node not in finished:
        finished.add(node)
        for child in () if isinstance(node, Fielded) else node.children():
            _finish_after_parts(child, finished)
        node.finish()


def compile_type(declared: Any, path: str) -> Node:
    """Compiles one type, and returns a node that is ready for use."""
    root = Compiler().compile(declared, path)
    finish_nodes(root)
    return root


def crashes_msgspec(nodes: list[Node]) -> bool:
    """Returns True if `nodes`, the nodes of one compiled type, include a union that would crash msgspec.

    msgspec 0.22 crashes with a segmentation fault if one alternative of a union is a fixed-length tuple, and another
    has a numeric or length constraint.
    """
    return any(
        any(isinstance(core_of(alternative), FixedTuple) for alternative in node.alternatives)
        and any(isinstance(part, Limited) and part.limits.keys() - {"pattern", "tz"} for part in _wrappers(node))
        for node in nodes
        if isinstance(node, Union)
    )


def _wrappers(union: Union) -> Iterator[Node]:
    for node in union.alternatives:
        while isinstance(node, Wrapper):
            yield node
            node = node.inner


def _is_optional(node: Node) -> bool:
    core = core_of(node)
    return any(map(_is_optional, core.members)) if isinstance(core, Union) else "null" in core.kinds


def _name(cls: type, arguments: tuple[Any, ...]) -> str:
    names = [argument.__name__ if isinstance(argument, type) else _name_of_form(argument) for argument in arguments]
    return f"{cls.__name__}[{', '.join(names)}]" if names else cls.__name__


def _name_of_form(declared: Any) -> str:
    """Returns the name of a type argument, such as the `int` in `Box[int]`.

    The name contains no module names or memory addresses, because those can differ between processes.
    """
    origin, arguments = typing.get_origin(declared), typing.get_args(declared)
    if origin in (typing.Union, types.UnionType):
        return " | ".join(map(_name_of_form, arguments))
    if origin is Annotated:
        return _name_of_form(arguments[0])
    return _name(origin, arguments) if isinstance(origin, type) else getattr(declared, "__name__", "...")


def _is_required(hint: Any, by_default: bool) -> bool:
    """Returns whether a key of a TypedDict is required.

    Python computes `__required_keys__` incorrectly if the annotations are strings. This function therefore looks for
    `Required` and `NotRequired` in the evaluated annotation `hint`.
    """
    while arguments := typing.get_args(hint):
        origin = typing.get_origin(hint)
        special = getattr(origin, "_name", "")
        if special in ("Required", "NotRequired"):
            return special == "Required"
        if origin is not Annotated and special != "ReadOnly":
            break
        hint = arguments[0]
    return by_default


def _is_for_pydantic(metadata: Any) -> bool:
    if isinstance(metadata, type):
        return False
    modules = (cls.__module__.partition(".")[0] for cls in type(metadata).__mro__)
    is_known = any(module in ("pydantic", "annotated_types") for module in modules)
    return is_known or hasattr(metadata, "__get_pydantic_core_schema__")


def _pydantic_scalar(cls: type) -> Node | None:
    import pydantic

    from oarlock.codec.types import validators, withheld

    if cls in (pydantic.SecretStr, pydantic.SecretBytes):
        return withheld.Hidden(cls, STRING if cls is pydantic.SecretStr else BYTES)
    return validators.marker_node(cls)


def _unsupported(declared: Any, path: str) -> Unsupported:
    type_name = declared.__name__ if isinstance(declared, type) else declared
    return Unsupported(
        f"`{path}` has the type {type_name}, which cannot be stored; use a dataclass, a msgspec Struct, a pydantic"
        " model, an Enum or built-in types"
    )
