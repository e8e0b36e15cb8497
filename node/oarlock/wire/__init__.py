"""Defines the request and response bodies of the client and admin APIs, the token format, and the quorum recovery
steps.

Members, clients and the operator all use this package, so it performs no I/O and does not import any server code.
"""
