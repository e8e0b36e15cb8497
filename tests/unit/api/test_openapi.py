"""`/openapi.json` describes what is served: the plain routes too, with the parameters that they know."""

from pathlib import Path
from typing import Any

import pytest
from fastapi.routing import APIRoute
from tests.support.in_process_member import running_member

from oarlock import Machine, command, query
from oarlock.api.admin.routes import admin_app
from oarlock.api.client_routes import client_app
from oarlock.api.kv.app import ROUTES
from oarlock.typed import TypedMachine


class Undocumented(Machine):
    @command
    def change(self) -> None: ...

    @query
    def read(self) -> None: ...


def _query_names(operation: dict[str, Any]) -> set[str]:
    return {p["name"] for p in operation["parameters"] if p["in"] == "query"}


def _references(node: Any) -> set[str]:
    if isinstance(node, dict):
        found = {node["$ref"]} if isinstance(node.get("$ref"), str) else set()
        return found.union(*[_references(v) for v in node.values()])
    if isinstance(node, list):
        return set().union(*[_references(v) for v in node])
    return set()


async def test_openapi_describes_every_route_of_the_client_port(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        schema = (await member.client.get("/openapi.json")).json()
        for route in ROUTES:
            assert _query_names(schema["paths"][route.path][route.method.lower()]) >= route.query_names
        identifiers = [one["operationId"] for path in schema["paths"].values() for one in path.values()]
        assert len(set(identifiers)) == len(identifiers)
        for reference in _references(schema):
            assert reference.removeprefix("#/components/schemas/") in schema["components"]["schemas"]
        page = await member.client.get("/docs")
        assert page.status_code == 200
        assert "url: 'openapi.json'" in page.text


@pytest.mark.slow
@pytest.mark.parametrize("machine", [None, Undocumented])
async def test_every_operation_has_a_tag_a_summary_and_a_description(
    tmp_path: Path, machine: type[Machine] | None
) -> None:
    async with running_member(tmp_path, bootstrap=False, machine=TypedMachine(machine) if machine else None) as member:
        apps = client_app(member.node, member.limits, list), admin_app(member.node, member.limits)
    for app in apps:
        routes = [route for route in app.routes if isinstance(route, APIRoute) and route.include_in_schema]
        assert routes
        for route in routes:  # Without an explicit summary, FastAPI derives one from the name of the function.
            assert route.summary, route.path
        schema = app.openapi()
        operations = [one for path in schema["paths"].values() for key, one in path.items() if key != "parameters"]
        for operation in operations:
            assert all(operation.get(field) for field in ("tags", "summary", "description")), operation["operationId"]
        used = {tag for operation in operations for tag in operation["tags"]}
        assert used == {tag["name"] for tag in schema["tags"] if tag["description"]}


@pytest.mark.parametrize("path", ["/docs", "/openapi.json"])
async def test_admin_port_has_no_documentation_of_its_own(tmp_path: Path, path: str) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        assert (await member.peer.get(path)).status_code == 404


async def test_a_generated_client_can_send_the_defaults_and_expects_no_body_for_head(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        paths = (await member.client.get("/openapi.json")).json()["paths"]
        for path in ("/v1/kv", "/v1/leases", "/v1/locks", "/v1/browse"):
            schemas = {parameter["name"]: parameter["schema"] for parameter in paths[path]["get"]["parameters"]}
            defaults = {name: schema["default"] for name, schema in schemas.items() if "default" in schema}
            assert (await member.client.get(path, params=defaults)).status_code == 200, path
    assert not any("content" in response for response in paths["/v1/kv/{key}"]["head"]["responses"].values())
