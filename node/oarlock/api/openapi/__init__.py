"""Describes the raw ASGI routes in OpenAPI, and merges them into the description that FastAPI generates.

FastAPI knows only its own routes. `add_kv_paths` adds the routes of the key-value store, and `add_machine_paths` adds
those of a user's class. The operations are derived from the `Route` declarations that also drive the dispatch, so a
route's description is changed in its declaration.
"""
