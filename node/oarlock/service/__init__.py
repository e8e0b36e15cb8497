"""Provides the operations of the key-value store as typed calls that are independent of any protocol.

A protocol handler parses a request, calls a method of `store.Store`, and encodes the result or the error. This package
is called the service. It checks permissions, builds the commands for the log, waits for the cluster, and interprets the
results. The service knows nothing about HTTP, JSON or ASGI.

Every failure is a `RequestError` (see `errors`), `DeadlineExceeded` or `Disconnected`.
"""
