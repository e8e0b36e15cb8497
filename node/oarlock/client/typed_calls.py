"""Encodes a call to a state machine's method, and converts its result to the declared type. This module does no I/O.

A call names the method either with a string, or with the method itself, as in `Seats.hold`. The declared types of the
arguments and the result are available only in the second form. The conversion has these limits:

* A result whose type is `Any` or undeclared is plain JSON. An abstract type such as `Sequence` arrives as a `list`.
* Sending back a result with a masked secret or an omitted field raises `TypeError`. In a pydantic dataclass, the
  omitted field holds a placeholder.
* A `datetime` keeps only its UTC offset if it passes through a custom serializer, or if a dict replaces its record.
"""

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from oarlock.client.encoding import call_path, to_json
from oarlock.errors import Error

if TYPE_CHECKING:
    from oarlock.codec import Signature

type Method = str | Callable[..., Any]
type Kind = Literal["command", "query"]

_MARK = "__oarlock__"  # the attribute that `@command` and `@query` set
_PLURAL = {"command": "commands", "query": "queries"}


class EncodedCall(NamedTuple):
    """The path, the JSON body and the headers of a request. `signature` is None for a call by name."""

    kind: Kind
    path: str
    body: bytes
    signature: Signature | None
    headers: dict[str, str]

    def result(self, value: Any, details: Any = None) -> Any:
        """Converts the parsed JSON of a result to the declared type. Raises Error if it does not have that type."""
        if self.signature is None:
            return value
        try:
            return self.signature.result_from_json(value, details)
        except ValueError as error:
            raise Error(
                f"the {self.kind} succeeded, but its result does not have the type that this program's class declares:"
                f" {error}; use the same version of the class as the cluster",
                code="unexpected_result",
                outcome="unknown" if self.kind == "command" else "not_applied",
            ) from None


def encode_call(kind: Kind, method: Method, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> EncodedCall:
    """Returns the request for a call of a command or a query, as selected by `kind`.

    Raises TypeError if `method` is not of that kind, or if the arguments do not match its parameters.
    """
    if isinstance(method, str):
        if arguments:
            raise TypeError(
                f"a call by name takes only keyword arguments; name the arguments, or pass the method {method} itself"
            )
        return EncodedCall(kind, call_path(_PLURAL[kind], method), to_json(named), None, _headers(method, named))
    if not callable(method) or inspect.ismethod(method) or inspect.isclass(method) or not hasattr(method, "__name__"):
        raise TypeError(f"{method!r} is not a {kind}; pass a method of the class, such as Bank.open, or its name")
    if (marked := getattr(getattr(method, _MARK, None), "kind", kind)) != kind:
        remedy = "do" if marked == "command" else "query"
        raise TypeError(f"{method.__name__} is a @{marked}, not a @{kind}; call it with `{remedy}`")
    signature = signature_of(method)
    try:
        bound = signature.bind(arguments, named)
        body = signature.to_json(bound)
    except ValueError as error:
        raise TypeError(f"{signature.name}: {error}") from None
    headers = _headers(signature.name, bound if signature.may_have_details else {})
    return EncodedCall(kind, call_path(_PLURAL[kind], signature.name), body, signature, headers)


def _headers(name: str, arguments: Mapping[str, Any]) -> dict[str, str]:
    """Returns the headers of a call, which carry the properties of its arguments that JSON omits."""
    headers = {"content-type": "application/json"}
    if not all(isinstance(value, (str, int, float)) for value in arguments.values()):
        from oarlock.codec import details

        if (found := details.collect(arguments, in_response=False)) is not None:
            try:
                headers["oarlock-details"] = details.to_header(found)
            except ValueError as error:
                raise TypeError(f"{name}: {error}") from None
    return headers


@functools.lru_cache(maxsize=4096)
def signature_of(method: Callable[..., Any]) -> Signature:
    """Returns the signature of a command or query. Raises TypeError if the method's signature is not allowed."""
    # The import is deferred, so that programs that use only the key-value store do not load the codec.
    from oarlock.codec import Signature

    return _declared_signature(method) or Signature(method.__name__, method, {})


def _declared_signature(method: Callable[..., Any]) -> Signature | None:
    """Looks up the signature of `method` in its `Machine` class. Returns None if the class has not recorded it.

    The class is found through the method's qualified name. Inspecting only the method is not always enough, because an
    overriding method without annotations inherits the signature of the method that it overrides.
    """
    first, *rest = getattr(method, "__qualname__", "").split(".")
    owner = getattr(inspect.unwrap(method), "__globals__", {}).get(first)
    for name in rest[:-1]:
        owner = getattr(owner, name, None)
    if getattr(owner, method.__name__, None) is not method:
        return None
    calls = {**getattr(owner, "_commands", {}), **getattr(owner, "_queries", {})}
    signature: Signature | None = getattr(calls.get(method.__name__), "signature", None)
    return signature
