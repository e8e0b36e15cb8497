"""Adds a custom state machine to an OpenAPI description."""

import inspect
from collections.abc import Collection, Mapping
from typing import Any

from oarlock.api.machine.app import COMMAND, GET_QUERY, ROUTES, CallResponse
from oarlock.api.openapi.routes import add_routes
from oarlock.api.routing.route import SCHEMA_REFERENCE, Schema, reference_to
from oarlock.codec import documented_schemas
from oarlock.typed import Machine
from oarlock.typed.calls import Call

MACHINE_TAGS = {
    "Commands": "Commands change the state. The leader executes each command, and replicates its changes.",
    "Queries": "Read the state machine without changing it. Queries are linearizable by default.",
    "State": "Inspect the tables and timers. With authentication, this requires an administrator's token.",
}


def add_machine_paths(schema: Schema, machine: type[Machine]) -> Schema:
    """Returns the description `schema` with a custom state machine's commands, queries and types added."""
    calls = [*machine._commands.values(), *machine._queries.values()]
    signatures, models = documented_schemas([call.signature for call in calls], SCHEMA_REFERENCE)
    schema = add_routes(schema, ROUTES)
    envelope = schema["components"]["schemas"].pop(CallResponse.__name__)
    schema = _rename_own_models(schema, models)
    schema["components"]["schemas"].update(models)
    templates = {route.path: schema["paths"].pop(route.path) for route in (COMMAND, GET_QUERY)}
    for call, (arguments, result) in zip(calls, signatures, strict=True):
        path = COMMAND.path if call.name in machine._commands else GET_QUERY.path
        properties = {**envelope["properties"], "result": result}
        response = {"type": "object", "properties": properties, "required": envelope["required"]}
        operations = _replace_references(templates[path], {CallResponse.__name__: response})
        for operation in operations.values():
            _name_operation(operation, call)
        operations["post"]["requestBody"] = {"content": {"application/json": {"schema": arguments}}}
        if "get" in operations:
            fields = models[arguments["$ref"].rpartition("/")[2]]["properties"]
            operations["get"]["parameters"][:0] = [
                {"name": name, "in": "query", "required": name in call.signature.required, "schema": field}
                for name, field in fields.items()
            ]
        schema["paths"][path.format(name=call.name)] = operations
    return schema


def _name_operation(operation: Schema, call: Call) -> None:
    """Fills in the name and the docstring of a command or query."""
    for field in ("operationId", "summary", "description"):
        operation[field] = operation[field].format(name=call.name)
    if docstring := inspect.getdoc(call.function):
        operation["summary"] = docstring.partition("\n")[0]
        operation["description"] = f"{docstring}\n\n{operation['description']}"


def _rename_own_models(schema: Schema, user_names: Collection[str]) -> Schema:
    """Adds a prefix to each of Oarlock's models whose name the state machine also uses, such as `State`."""
    models = schema["components"]["schemas"]
    new_names = {name: f"Oarlock.{name}" for name in models if name in user_names}
    for name, new_name in new_names.items():
        models[new_name] = {**models.pop(name), "title": new_name}
    renamed: Schema = _replace_references(schema, {name: reference_to(new) for name, new in new_names.items()})
    return renamed


def _replace_references(node: Any, replacements: Mapping[str, Schema]) -> Any:
    """Returns a deep copy of `node` in which the references to the named models are replaced."""
    if isinstance(node, list):
        return [_replace_references(item, replacements) for item in node]
    if not isinstance(node, dict):
        return node
    copy = {key: _replace_references(value, replacements) for key, value in node.items()}
    if (name := copy.get("$ref", "").rpartition("/")[2]) in replacements:
        del copy["$ref"]
        copy.update(replacements[name])
    return copy
