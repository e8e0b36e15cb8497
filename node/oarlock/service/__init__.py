"""Provides the operations of the key-value store and of custom state machines as typed, protocol-independent calls.

This package is called the service. It checks permissions, builds the commands for the log, waits for the cluster, and
interprets the results. A protocol handler identifies the caller with `Authenticator`, creates a `RequestContext`, calls
an operation of `Store` or `MachineCalls`, and encodes the result or the error. `Consensus` passes the requests to the
runtime and enforces their deadlines. Frequent operations have a `prepare` step that returns a value such as
`PreparedWrite`. `Consensus.run` awaits that value in a task, and `Consensus.start` runs it with a callback instead, so
the fast path and the ordinary path share their logic. Operations run on the member's event loop, except that password
hashes and a user's queries run in threads.

Invariants:
* The service knows nothing about HTTP, JSON or ASGI. A request fails with `RequestError`, `DeadlineExceeded` or
  `Disconnected`, and the management of users can also raise `UserError`.
* Once `RequestContext.took_effect` is set, the handler must report every later error with the outcome `unknown`. See
  safety rule 8 (write outcomes).
* Permissions are checked when a request arrives. The token is checked again when a command is applied, and before a
  read returns data. See safety rule 36 (replicated permissions).
"""
