"""Adds the key-value store to an OpenAPI description."""

from dataclasses import replace

from oarlock.api.kv.app import ROUTES
from oarlock.api.kv.locks import NAME, NAME_B64
from oarlock.api.openapi.routes import add_routes, operation_id
from oarlock.api.routing.route import Route, Schema

KV_TAGS = {
    "Keys": "Read, write, list and delete keys. Every change increases the revision of the store.",
    "Transactions": "Run several operations in one request, as an atomic transaction or as a non-atomic batch.",
    "Watches": "Receive changes to keys as a stream.",
    "Leases": "Delete keys automatically when a client stops sending keepalives.",
    "Locks": "Coordinate clients with distributed locks and fencing tokens.",
    "Elections": "Elect a leader among clients. These elections are independent of the cluster's own Raft elections.",
}


def add_kv_paths(schema: Schema) -> Schema:
    """Adds the routes and models of the key-value store to `schema`, and returns it."""
    routes = {route.label: route for route in ROUTES}
    for route in ROUTES:
        if NAME in route.parameters:
            variant = _with_name_in_query(route)
            listing = routes.get(variant.label)
            routes[variant.label] = variant if listing is None else _merge_into_listing(listing, route)
    return add_routes(schema, routes.values())


def _with_name_in_query(route: Route) -> Route:
    return replace(
        route,
        path=route.path.replace("/{name}", ""),
        operation_id=f"{operation_id(route)}_b64",
        summary=f"{route.summary} (name in base64)",
        description=f"Works like `{route.label}`, but takes the name as base64 in `name_b64`. Use this form for names"
        " that contain a slash, because proxies may decode `%2F`.",
        parameters=tuple(NAME_B64 if parameter is NAME else parameter for parameter in route.parameters),
    )


def _merge_into_listing(listing: Route, named: Route) -> Route:
    """Describes two routes as one, because OpenAPI allows only one operation for each method and path."""
    (page,), (single,) = listing.responses, named.responses
    content = {media_type: (*types, *single.content[media_type]) for media_type, types in page.content.items()}
    # A generated client would send a default value with every request, which the listing rejects.
    options = [
        parameter._replace(
            description=f"Requires `name_b64`. {parameter.description}",
            schema={keyword: value for keyword, value in parameter.schema.items() if keyword != "default"},
        )
        for parameter in named.parameters
        if parameter is not NAME
    ]
    return replace(
        listing,
        description=f"{listing.description} With `name_b64`, the request works like `{named.label}` instead.",
        parameters=(*listing.parameters, NAME_B64._replace(required=False), *options),
        responses=(page._replace(content=content),),
    )
