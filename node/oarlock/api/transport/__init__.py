"""Accepts, limits and closes the connections of all ports. The subpackages `http1` and `http2` implement the protocols.

`Acceptor` accepts a port's connections, and `sweep_connections` checks their time limits once per second. Each protocol
implements `Connection`, and sends its bytes through a `ConnectionOutput`, which also counts them toward the memory
budget. The modules of this package that lie outside the subpackages import neither protocol.

Invariants:
* A protocol writes and closes only through its `ConnectionOutput`, which closes only after its output has been sent.
* A client that stops reading is disconnected in bounded time, whether its connection is open or closing.
"""
