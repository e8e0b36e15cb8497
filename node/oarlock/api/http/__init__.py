"""Provides the HTTP mechanics that all ports share: parsing requests, building responses, and encoding errors.

Both `oarlock.api.transport`, which owns the connections, and the handlers of the routes use this package. Handlers
read their input with `parse_headers`, `parse_query` and `read_body`. `FastRequest` implements the fast path, on which a
callback writes the response without an asyncio task. `RequestRecorder` finishes a request on every protocol and path.

Invariants:
* Only `to_problem` turns an error of the service or the runtime into an HTTP error, so all ports use the same form.
* An unknown parameter, an invalid header value or a duplicate JSON key is rejected, never ignored.
* Keys are parsed as bytes, so they need not be valid text.
"""
