"""Carries messages between members over long-lived HTTP streams, and transfers snapshots.

The modules build on each other in this order:

* `messages` defines the messages, and `frames` delimits them on a stream.
* `handshake` identifies the members at both ends of a request.
* `outgoing` and `incoming` are the sending and the receiving end of a stream.
* `snapshot_serve` and `snapshot_fetch` transfer snapshot files.
* `transport` combines all of these for one member.
"""
