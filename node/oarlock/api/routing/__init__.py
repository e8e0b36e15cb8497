"""Provides the common parts of the raw ASGI applications: route declarations, dispatch and event streams.

`RawApp` is the base class of `KvApp` and `MachineApp`. It checks the member's phase, authenticates the caller, calls
the handler, and converts errors. `RawApp.serve_fast` does the same without an asyncio task. These applications use no
framework, because FastAPI would take three times as much CPU time for each request.

Invariants:
* Each route is declared once, as a `Route`. Dispatch, the check for unknown query parameters, `/openapi.json` and the
  route tables in the documentation are derived from that declaration.
* A read's token is checked again before the response is sent. See safety rule 36 (replicated permissions).
"""
