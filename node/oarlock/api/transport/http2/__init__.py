"""Serves gRPC and ordinary HTTP over HTTP/2 on the client port, in the member's event loop.

This package is only the transport, and knows nothing about etcd's services.
"""
