"""Implements `kubectl raft console`, which opens the web console of a cluster through a forwarded port.

`open_console` listens on a loopback port, and `Relay` copies each browser connection to a member through `Tunnel`. The
tunnel runs `kubectl port-forward` and makes the TLS connection itself, so the browser does not need the cluster's CA.
The local port stays the same when the tunnel switches to another Pod, so an open page keeps working. The relay accepts
only a loopback `Host` header, which protects against DNS rebinding.
"""
