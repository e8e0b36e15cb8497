"""Holds what the HTTP/1.1 and HTTP/2 connections of all ports share. This package knows neither protocol.

`output` sends a connection's bytes, detects a client that has stopped reading, and closes the connection. `connections`
defines what a port requires of its connections, checks their time limits, and makes room for new connections.

* A protocol writes and closes only through its `ConnectionOutput`, so closing never truncates a response.
* A client that stops reading is disconnected in bounded time, whether its connection is open or closing.
"""
