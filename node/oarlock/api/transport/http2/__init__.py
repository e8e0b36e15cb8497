"""Serves gRPC and ordinary HTTP over HTTP/2 on the client port, in the member's event loop.

`ProtocolDetector` selects HTTP/1.1 or HTTP/2 from a connection's first bytes. `GrpcConnection` then turns each stream
into a `GrpcCall`, or into an `HttpRequest` for the ASGI application that also serves HTTP/1.1. `GrpcPort` holds the
state that the connections share, and runs their pending work in one callback per event loop iteration.

Invariants:
* This package is only the transport, and knows nothing about etcd's services.
* Only the module that defines `Session` imports the HTTP/2 library.
* A request that may have taken effect is never reported as unprocessed. See safety rule 8 (write outcomes).
* Input and output count toward the memory budget, and long input is parsed in steps. See safety rule 53 (fair sharing).
"""
