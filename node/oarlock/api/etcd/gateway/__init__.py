"""Serves etcd's API as JSON over HTTP, together with etcd's version and health endpoints.

`Gateway` converts a JSON request to protobuf, and calls the same methods as gRPC does, through a `GatewayCall`. That
call only queues the method's output. `Responder` converts the output to JSON in the request's own task, at the pace of
the client. `Probes` serves the version and health endpoints, which need no token.

Invariants:
* Requests from other origins are rejected, because any web page could otherwise write through a visitor's browser.
* Large messages are converted in steps, so that they do not block the event loop. See safety rule 53 (fair sharing).
* A client never mistakes an incomplete JSON document for a complete response.
"""
