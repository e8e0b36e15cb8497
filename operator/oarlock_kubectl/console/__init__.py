"""Implements `kubectl raft console`, which opens the web console of a cluster through a forwarded port.

`open_console` listens on a loopback port, and `Relay` passes each request to a member through `Tunnel`. The tunnel runs
`kubectl port-forward` and makes the TLS connection itself, so the browser does not need the cluster's CA. The local
port stays the same when the tunnel switches to another Pod, so an open page keeps working.

The relay holds the user's token or client certificate, which the browser never receives. `Sessions` decides which
requests may use these credentials.
"""
