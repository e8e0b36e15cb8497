"""Serves HTTP/1.1 and HTTP/1.0 on all ports, by adding resource limits and a fast path to uvicorn's protocol.

`protocol_for` returns the subclass of `BoundedProtocol` that holds one port's shared state. If the application is a
`FastPathApp`, the protocol passes small requests to it without creating a task. `HeaderCache` lets such a request skip
the parser if its headers have been seen before. All other requests take the ASGI path.

Invariants:
* Only this package uses the private names of uvicorn.
* A complete request may already have been proposed, so the protocol responds with its own error only to an incomplete
  request. See safety rule 8 (write outcomes).
* The size of a request's headers and the time to receive a request are limited. See safety rule 33 (bounded resources).
"""
