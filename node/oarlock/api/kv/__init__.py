"""Serves the HTTP routes of the key-value store below `/v1`.

`KvApp` creates the member's `Store`, which etcd's API shares, and dispatches each request to a handler. Each module
declares its routes in `ROUTES`, below their handlers. Start with `KeyRoutes`. Small puts, single-key reads and lease
keepalives can take the fast path (`KvApp.prepare_fast`), and all other requests run in a task.

Invariants:
* A handler only parses the request, calls `oarlock.service`, and encodes the result. It never opens the state itself.
* Structured bodies are parsed as JSON regardless of their Content-Type, and input that is not understood is rejected.
"""
