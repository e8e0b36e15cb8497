"""Determines the type of an index's keys without calling its function, so that the result does not depend on the data.

The type comes from the return annotation. A lambda has none, so its bytecode is evaluated with types in place of
values. Any part that is not understood has the type `Any`.
"""

import dis
import functools
import operator
import re
import types
import typing
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from oarlock.codec import wire
from oarlock.codec.node import Node
from oarlock.codec.types.records import Record
from oarlock.typed.keys import key_codec

_MAX_BRANCHES: Final = 8
_STRING_METHODS: Final = ("casefold", "lower", "strip", "upper")
_STRING_METHOD: Final = object()  # This stands for such a method on the stack.
# These instructions leave the values on the stack unchanged, except that they may remove some.
_NO_RESULT: Final = re.compile(r"RESUME|NOP|NOT_TAKEN|COPY_FREE_VARS|PRECALL|KW_NAMES|POP_TOP|POP_JUMP.*|JUMP_FORWARD")
_UNKNOWN_RESULT: Final = re.compile(r"(LOAD|BINARY|UNARY)_.*|(COMPARE|CONTAINS|IS)_OP|CALL(_KW)?|TO_BOOL|PUSH_NULL")


def key_type(function: Any, row: Node) -> Any:
    """Returns a type for `prefix_checker` that covers every result of the function. `row` is its argument's type."""
    with suppress(Exception):  # An annotation can be any expression.
        declared = typing.get_type_hints(function)["return"]
        key_codec.checker(declared)
        return declared
    if not isinstance(function, types.FunctionType):
        return Any
    code = function.__code__
    steps = list(dis.get_instructions(code))
    jumps = [step for step in steps if step.opcode in dis.hasjrel]
    is_complex = len(jumps) > _MAX_BRANCHES or any(step.argval <= step.offset for step in jumps)
    return Any if is_complex or code.co_exceptiontable or code.co_argcount != 1 else _evaluate(steps, [], row)


def _evaluate(steps: list[dis.Instruction], stack: list[Any], row: Node) -> Any:
    """Returns the union of the types that the instructions can return. The stack holds types and nodes."""
    for step in steps:
        name, before = step.opname, stack
        if name in ("RETURN_VALUE", "RETURN_CONST"):
            return _type_of(stack[-1]) if name == "RETURN_VALUE" else type(step.argval)
        size = len(stack) + dis.stack_effect(step.opcode, step.arg)
        stack = [*stack, Any, Any][:size]
        if name in ("LOAD_FAST", "LOAD_FAST_BORROW") and step.arg == 0:
            stack[-1] = row
        elif name in ("LOAD_CONST", "LOAD_COMMON_CONSTANT") and step.argrepr == "None":
            stack[-1] = type(None)
        elif name in ("LOAD_ATTR", "LOAD_METHOD"):
            stack[len(before) - 1] = _attribute(before[-1], step.argval)
        elif name == "BUILD_TUPLE":
            stack[-1] = types.GenericAlias(tuple, tuple(map(_type_of, before[size - 1 :])))
        elif _UNKNOWN_RESULT.fullmatch(name):
            stack[-1] = str if name == "CALL" and stack[-1] is _STRING_METHOD else Any
        elif not _NO_RESULT.fullmatch(name):
            return Any
        elif step.opcode in dis.hasjrel:
            starts = [step.argval] if name == "JUMP_FORWARD" else [step.argval, step.offset + 1]
            return _union(_evaluate([rest for rest in steps if rest.offset >= start], stack, row) for start in starts)
    return Any


def _attribute(owner: Any, name: str) -> Any:
    if isinstance(owner, Record):
        return next((field.node for field in owner.fields if field.name == name), Any)
    return _STRING_METHOD if name in _STRING_METHODS and _type_of(owner) is str else Any


def _type_of(value: Any) -> Any:
    if isinstance(value, Node):
        return _union(value.classes) if value.classes and value.kinds != wire.KINDS else Any
    return Any if value is _STRING_METHOD else value


def _union(alternatives: Iterable[Any]) -> Any:
    return functools.reduce(operator.or_, alternatives)
