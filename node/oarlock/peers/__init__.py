"""Carries messages between members over long-lived HTTP streams, and transfers snapshots.

Each member has one `Transport`, which runs on the event loop and reports to the runtime through callbacks. The receiver
opens each stream with a GET request, and the sender writes checksummed frames into the response. A `Link` is the
receiving end, an `Outbox` is the sending end, and `RaftStreamApp` serves the requests. `Transport.fetch_snapshot`
downloads a snapshot file in separate, resumable requests.

Invariants:
* A request's cluster token is checked first, and then its `Handshake`, which identifies the cluster and both members.
  See safety rule 31 (peer handshake).
* Heartbeats and votes have their own stream, so they never wait behind log entries. See safety rule 11 (heartbeats
  before data).
* `Transport.send` never waits. It drops a message if no stream is open or the queue is full. See safety rule 33
  (bounded resources).
* The transport never resends a message, because a forwarded write must not be applied twice.
"""
