"""Defines `Signature`, which validates and encodes the arguments and the result of a command or query.

Constraints and validators apply once, when the arguments arrive through `bind`, `from_json` or `from_query`.
"""

import copy
import decimal
import inspect
import re
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Annotated, Any

import msgspec
from msgspec import UNSET

from oarlock.codec import canonical, details, hints, wire
from oarlock.codec.compiler import Compiler, compile_type, crashes_msgspec, finish_nodes
from oarlock.codec.evolution.fitting import Fitting
from oarlock.codec.json_schema import Generator, Schema, canonical_schema
from oarlock.codec.legacy.encoding import LegacySignature, is_immutable, pack
from oarlock.codec.node import REQUEST, RESPONSE, Mismatch, Mode, Node, Sent, changed, too_deep, walk
from oarlock.codec.results import Results
from oarlock.codec.types.classes import Declaration
from oarlock.codec.types.limits import Constrained, Limited
from oarlock.codec.types.records import MISSING, Field, Fielded, TypedMapping
from oarlock.codec.types.removal import field_labels
from oarlock.codec.types.unions import parse_request
from oarlock.codec.types.unknown_fields import UnknownFields
from oarlock.codec.values import Converter, Projection
from oarlock.codec.wire import MAX_DEPTH

type Arguments = dict[str, Any]
"""The validated arguments of a call. Parameters that the caller omitted are not included."""

_BINDING = Mode(quick=True, lenient=True)
_CHECKING = changed(_BINDING, binding=True, strict=True)
_BOUND = Mode(constraints=True, validators=True)
_BODY = changed(REQUEST, strict=True)
_QUERY = changed(_BODY, text=True)
# msgspec accepts NaN for a Decimal. It can be spelled with a payload, with underscores, or with JSON's escapes.
_MAY_HAVE_NAN = re.compile(rb"n_*a_*n(?![a-z])|\\u00[4-6]", re.IGNORECASE)


class InvalidArguments(ValueError):
    """The arguments of a call do not match the signature. The message names the parameter."""


class _Received(dict[str, Any]):
    """A dict of validated arguments.

    The attribute `provided` keeps the values as the caller passed them: not converted, not validated, and without
    defaults.
    """

    __slots__ = ("provided", "sent")
    provided: Arguments
    sent: dict[int, Sent]


def _received_arguments(arguments: Arguments, provided: Arguments, sent: dict[int, Sent]) -> Arguments:
    received = _Received(arguments)
    received.provided, received.sent = provided, sent
    return received


class Signature:
    """The parameters and the result of a command or query."""

    name: str
    schema: str
    """The canonical JSON schema of the parameters."""
    required: frozenset[str]
    """The parameters that have no default."""
    legacy: LegacySignature | None
    """The object that encodes calls as release 0.2.0 did, or None if that release did not support the types
    involved."""

    def __init__(self, name: str, function: Callable[..., Any], scope: Mapping[str, Any]) -> None:
        """Compiles the types of the function's parameters and result.

        Raises TypeError if the function cannot be a command or query, and NameError if an annotation uses an undefined
        name.
        """
        self.name, self._function = name, function
        checks = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
        if any(check(function) for check in checks):
            raise TypeError("a command or query must be a regular function, without `async` or `yield`")
        types = hints.function_hints(function, scope)
        self._signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
        parameters = list(self._signature.parameters.values())[1:]
        self._positional = [parameter.name for parameter in parameters if parameter.kind is not parameter.KEYWORD_ONLY]
        self._keyword_only = [parameter.name for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY]
        self._nameable = frozenset(
            parameter.name for parameter in parameters if parameter.kind is not parameter.POSITIONAL_ONLY
        )
        self._root = root = TypedMapping(dict, name, function)
        compiler, root.closed = Compiler(), True
        root.fields = [_parameter(compiler, parameter, types.get(parameter.name, Any)) for parameter in parameters]
        nodes = finish_nodes(root)
        self._converter = Converter(root)
        self.has_removed = self._converter.has_removed
        self.removed_fields, self.kept_fields = field_labels(nodes, removed=True), field_labels(nodes, removed=False)
        returns = types.get("return", Any)
        result, self.legacy = compile_type(returns, "the result"), None
        if not crashes_msgspec([*nodes, *walk(result)]):
            with suppress(Exception):  # msgspec raises various exceptions for the types that it does not support.
                self.legacy = LegacySignature(name, function, scope)
        self._results = Results(name, result, returns if self.legacy else None)
        self.schema = self.legacy.schema if self.legacy else canonical_schema(root)
        self.required = root.required
        self._prepare(types)

    def _prepare(self, types: dict[str, Any]) -> None:
        """Builds the pydantic validators, and enables the fast paths that are safe for these parameter types."""
        nodes, fields = self._converter.nodes, self._root.fields
        validated: list[Any] = [
            part for part in nodes if isinstance(part, Constrained) and not isinstance(part, Limited)
        ]
        for part in validated:
            part.prepare()
        self._names = tuple(field.name for field in fields)
        self._passes = {field.name: field.node.passes for field in fields}
        self._is_validated = bool(validated) or self._converter.is_hooked
        nested = [field for part in nodes[:-1] if isinstance(part, Fielded) for field in part.fields]
        self._is_volatile = self._is_validated or any(field.is_volatile for field in nested)
        self._has_decimals = any(decimal.Decimal in part.classes for part in nodes)
        self._decimal_context = decimal.getcontext()  # Validators use it on every thread.
        self.may_have_details = details.may_have_details(nodes)
        self._named = canonical.named_classes(nodes)
        self._decode_natively: Callable[[bytes], Any] | None = None
        self._parse_natively: Callable[[bytes], Any] | None = None
        self._unknown_fields = UnknownFields(self._root) if any(map(_drops_fields, nodes)) else None
        if self.legacy is not None and self._converter.is_native:
            struct_fields: list[Any] = [
                (f.name, types.get(f.name, Any), *([] if f.required else [UNSET])) for f in fields
            ]
            struct = msgspec.defstruct(self.name, struct_fields, kw_only=True, forbid_unknown_fields=True)
            self._decode_natively = msgspec.msgpack.Decoder(struct, ext_hook=wire.read_extension).decode
            if not self._is_volatile:
                self._parse_natively = msgspec.json.Decoder(struct).decode

    def _provided_arguments(self, struct: msgspec.Struct) -> Arguments:
        pairs = zip(self._names, msgspec.structs.astuple(struct), strict=True)
        return {name: value for name, value in pairs if value is not UNSET}

    # -- receiving arguments ----------------------------------------------------------------------------------------

    def bind(self, positional: tuple[Any, ...], named: Mapping[str, Any]) -> Arguments:
        """Validates the arguments of a Python call, and returns copies of them. Raises TypeError if they do not match.

        An argument of a different type is converted if the same value would be accepted in JSON. For example, you can
        pass a list where a tuple is declared.
        """
        provided = dict(zip(self._positional, positional, strict=False))
        provided.update(named)
        is_plausible = len(provided) == len(positional) + len(named) and self._nameable.issuperset(named)
        if not is_plausible or not self.required <= provided.keys():
            try:
                self._signature.bind(None, *positional, **named)
            except TypeError as error:
                raise TypeError(f"{self.name}: {error}") from None
        try:
            data = self._converter.encode(provided, _CHECKING)
            if self._is_validated:
                with decimal.localcontext(self._decimal_context):
                    return _received_arguments(self._converter.read(data, _BOUND), provided, {})
            if all(type(value) in self._passes[name] for name, value in provided.items()):
                return provided
            return _received_arguments(self._decode(data), provided, {})
        except Mismatch as error:
            raise TypeError(f"{self.name}: {error.describe('')}") from None

    def from_json(self, body: bytes) -> Arguments:
        """Parses and validates a JSON object of arguments. An empty body counts as `{}`. Raises InvalidArguments."""
        body = body.strip() or b"{}"
        may_have_nan = self._has_decimals and _MAY_HAVE_NAN.search(body)
        if self._parse_natively is not None and b'"$type"' not in body and not may_have_nan:
            try:
                struct = self._parse_natively(body)
                if self._unknown_fields is not None:
                    self._unknown_fields.check(msgspec.json.decode(body))
                return self._provided_arguments(struct)
            except (Mismatch, *wire.MALFORMED):
                # The nodes are tried next, because they accept more than msgspec does and produce the error message.
                pass
        try:
            data = parse_request(body)
        except wire.MALFORMED as error:
            raise InvalidArguments(
                str(error) if isinstance(error, msgspec.DecodeError) else "JSON is malformed"
            ) from None
        if type(data) is not dict:
            raise InvalidArguments("Expected a JSON object with one key for each parameter")
        return self._parse(data, _BODY)

    def from_query(self, parameters: Mapping[str, str]) -> Arguments:
        """Validates the query parameters of a URL. Raises InvalidArguments.

        A string is converted if its parameter is declared as a different scalar type, such as a number or a boolean.
        """
        return self._parse(dict(parameters), _QUERY)

    def with_details(self, arguments: Arguments, header: bytes) -> Arguments:
        """Applies the header Oarlock-Details. Raises InvalidArguments.

        The fingerprint stays the same, because a retry may reach a member that ignores the header.
        """
        try:
            restored = details.restore(arguments, details.from_header(header), in_response=False)
        except (Mismatch, RecursionError) as error:
            raise InvalidArguments((error if isinstance(error, Mismatch) else too_deep()).describe("")) from None
        return _received_arguments(restored, arguments, arguments.sent if isinstance(arguments, _Received) else {})

    def _parse(self, data: dict[str, Any], mode: Mode) -> Arguments:
        sent: dict[int, Sent] = {}
        try:
            with decimal.localcontext(self._decimal_context):
                arguments: Arguments = self._root.read(data, changed(mode, sent=sent) if self._is_volatile else mode)
        except Mismatch as error:
            raise InvalidArguments(error.describe("")) from None
        except RecursionError:
            raise InvalidArguments(too_deep().reason) from None
        return _received_arguments(arguments, arguments, sent) if sent else arguments

    # -- encoding arguments -----------------------------------------------------------------------------------------

    def to_json(self, arguments: Arguments) -> bytes:
        """Encodes the arguments as the JSON body of a request.

        The arguments have already been validated, and the member will validate them again when it receives the request.
        Raises InvalidArguments if the second validation would change an argument, or if an argument cannot be encoded.
        """
        try:
            body = msgspec.json.encode(self._root.write(arguments, MAX_DEPTH, REQUEST))
            if self._is_validated:
                options, received = canonical.Options(self._named), self.from_json(body)
                for name, value in arguments.items():
                    if canonical.canonical(value, options) != canonical.canonical(received[name], options):
                        raise Mismatch(
                            "A validator or `__post_init__` would change the value again on the member; make it leave"
                            " valid values unchanged, or call the command by name",
                            f".{name}",
                        )
        except Mismatch as error:
            raise InvalidArguments(error.describe("")) from None
        return body

    def masked_json(self, data: bytes) -> bytes:
        """Returns encoded arguments as JSON for display, with secrets masked. They need not match the signature."""
        return Results(self.name, self._root, None).body_json(data)

    def encode(self, arguments: Arguments) -> bytes:
        """Encodes the arguments as a MessagePack map. Raises InvalidArguments if a value cannot be stored."""
        try:
            return self._converter.encode(arguments, _BINDING)
        except Mismatch as error:
            raise InvalidArguments(error.describe("")) from None

    def decode(self, data: bytes) -> Arguments:
        """Decodes the encoded arguments of a call. Constraints such as a minimum value are not checked.

        Raises InvalidArguments if an argument is unknown, is missing or has the wrong type.
        """
        try:
            return self._decode(data)
        except Mismatch as error:
            raise InvalidArguments(error.describe("")) from None

    def _decode(self, data: bytes) -> Arguments:
        if self._decode_natively is not None:
            try:
                return self._provided_arguments(self._decode_natively(data))
            except wire.MALFORMED:
                pass
        arguments: Arguments = self._converter.decode(data)
        return arguments

    def canonical(self, arguments: Arguments) -> bytes:
        """Encodes the arguments deterministically.

        If release 0.2.0 supported the parameter types, the bytes are the same as in that release. In that case, the
        bytes include the values that default factories generated, as in the log entries from before cluster
        version 3. A factory can generate a different value when the call is retried, so use
        `fingerprint` instead of this method to recognize a retry.
        """
        if self.legacy is None:
            return self.fingerprint(arguments)
        provided = arguments.provided if isinstance(arguments, _Received) else arguments
        try:
            return pack(self.legacy.arguments(**provided))
        except TypeError, ValueError, OverflowError, NameError:
            return self._canonical(provided, {})

    def fingerprint(self, arguments: Arguments) -> bytes:
        """Returns bytes that are equal for a request and its retry.

        The bytes are the same as those of `canonical`, with one exception. A JSON request may omit a field, which a
        default factory or `__post_init__` then fills in. The fingerprint leaves out such a field, because the field may
        get a different value in the retry.
        """
        if not isinstance(arguments, _Received):
            return self.canonical(arguments) if self.legacy else self._canonical(arguments, {})
        if self.legacy and not arguments.sent:
            return self.canonical(arguments)
        return self._canonical(arguments.provided, arguments.sent)

    def _canonical(self, provided: Arguments, sent: Mapping[int, Sent]) -> bytes:
        pairs, options = [], canonical.Options(self._named, sent)
        for field in self._root.fields:
            if field.name in provided:
                try:
                    data = canonical.canonical(provided[field.name], options, MAX_DEPTH - 1)
                except (Mismatch, UnicodeEncodeError) as error:
                    raise InvalidArguments(f"{error} - at `{field.name}`") from None
                has_default = not field.required and not field.is_volatile
                if not has_default or data != canonical.canonical(field.make_default({}), options):
                    pairs.append((wire.encode(field.name), data))
        return canonical.as_map(pairs)

    def project(self, data: bytes, schema: str) -> Projection:
        """Converts encoded arguments to the form of `schema`, which is the signature in the active class version.

        Raises Misfit if that version would reject an argument or drop a part of it, or requires an omitted argument.
        Raises InvalidArguments if the arguments do not match this signature.
        """
        if schema == self.schema and not self.has_removed:
            return Projection(data, [])
        try:
            return self._converter.project(data, schema)
        except Mismatch as error:
            raise InvalidArguments(error.describe("")) from None

    def new_field(self, arguments: Arguments, schema: str) -> str:
        """Returns the name of a field that `schema` lacks and that does not hold its default, or an empty string."""
        added = Fitting(self._root, self.decode(self.encode(arguments)), schema).added if schema != self.schema else ()
        return next((part.field.name for part in added if not part.holds_default), "")

    def provided_generated_field(self, arguments: Arguments, schema: str) -> str:
        """Returns the name of a field that `schema` lacks, if the caller has provided it instead of its factory."""
        sent = arguments.sent if isinstance(arguments, _Received) else {}
        for owner, field, _, holds_default in Fitting(self._root, arguments, schema).added:
            is_absent = id(owner) in sent and field.name in sent[id(owner)].absent
            is_unset = field.name not in getattr(owner, "__pydantic_fields_set__", (field.name,))
            if field.is_volatile and not (holds_default or is_absent or (is_unset and sent)):
                return field.name
        return ""

    def run(self, instance: Any, arguments: Arguments) -> Any:
        """Calls the function. Each call gets its own copy of a mutable default."""
        if len(arguments) < len(self._names):
            arguments = dict(arguments)
            for field in self._root.fields:
                if field.name not in arguments and not field.required:
                    arguments[field.name] = field.factory(arguments) if field.factory else field.default
        positional = [arguments[name] for name in self._positional]
        if not self._keyword_only:
            return self._function(instance, *positional)
        return self._function(instance, *positional, **{name: arguments[name] for name in self._keyword_only})

    # -- results ----------------------------------------------------------------------------------------------------

    def encode_result(self, value: Any) -> bytes:
        """Encodes a return value, including the fields that have their default value.

        If the value does not have the declared return type, it is converted under the same rules as JSON input. Raises
        ValueError if that is impossible. If the declared type is `Any`, the value is converted to lists, dicts and
        scalars.
        """
        return self._results.encode(value)

    def decode_result(self, body: bytes) -> Any:
        """Decodes the return value of a command or query. Raises ValueError if it does not have the declared type."""
        return self._results.decode(body)

    def value_json(self, value: Any) -> bytes:
        """Encodes a query's return value as JSON. The value does not have to match the declared return type."""
        return self._results.value_json(value)

    def result_response(self, body: bytes) -> bytes:
        """Works like `value_response` for an encoded result.

        A newer version of the class may have produced the result, so its type may differ from the type that this
        version declares. A result that does not match the declared type is converted without using that type.
        """
        return self._results.body_json(body, with_details=True)

    def value_response(self, value: Any) -> bytes:
        """Returns the bytes that follow `"result":` in a response: the JSON, and the field `details` if needed."""
        return self._results.value_json(value) + self._results.details_field(value)

    def result_from_json(self, value: Any, details_json: Any = None) -> Any:
        """Converts parsed JSON to the declared type, without checking constraints. Raises ValueError if it cannot."""
        return self._results.from_json(value, details_json)

    def describe(self, generator: Generator) -> tuple[Schema, Schema]:
        """Returns the JSON schemas of the parameters and of the result, for the OpenAPI document."""
        return generator.schema(self._root, REQUEST), generator.schema(self._results.root, RESPONSE)


def _drops_fields(node: Node) -> bool:
    """Returns True if msgspec would ignore unknown fields of this type, although the class does not allow them."""
    return isinstance(node, Fielded) and not node.closed and not node.allows_extra


def _parameter(compiler: Compiler, parameter: inspect.Parameter, declared: Any) -> Field:
    name, default = parameter.name, parameter.default
    if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
        raise TypeError(f"variadic parameters such as *{name} are not supported; name each parameter")
    if default is parameter.empty:
        declaration = Declaration(name, name)
    elif type(default).__name__ == "FieldInfo" and type(default).__module__.startswith("pydantic"):
        from oarlock.codec.types import models

        declaration = models.declaration(name, default)
        declared = declared if declared is hints.UNRESOLVED else Annotated[declared, default]
    elif is_immutable(type(default)):
        declaration = Declaration(name, name, default)
    else:
        declaration = Declaration(name, name, MISSING, lambda _: copy.deepcopy(default))
    return compiler.parameter(declaration, declared)


def documented_schemas(
    signatures: Iterable[Signature], reference_template: str
) -> tuple[list[tuple[Schema, Schema]], dict[str, Schema]]:
    """Returns the schemas of the parameters and the result of each signature, and the definitions that they share.

    The schemas include documentation, constraints and aliases. `reference_template` must contain `{name}`.
    """
    generator = Generator(reference_template)
    return [signature.describe(generator) for signature in signatures], generator.definitions
