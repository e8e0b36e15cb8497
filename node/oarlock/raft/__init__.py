"""Implements the Raft consensus algorithm without any I/O.

Start reading at `Core`. The driver in `oarlock.runtime` passes messages, requests and the current time to the core, and
carries out the `Ready` that the core returns. A `Ready` lists the data to persist, the messages to send and the entries
to apply. Each part of the protocol, such as elections or replication, is a module of functions on one `RaftState`.

In this package, "the paper" is "In Search of an Understandable Consensus Algorithm" by Ongaro and Ousterhout, and "the
thesis" is Ongaro's "Consensus: Bridging Theory and Practice". The safety rules are defined in
docs/development/safety-rules.md.

Invariants:
* The package does not use a clock, a disk, a network or asyncio. The caller supplies the time and the random number
  generator, so the same inputs always produce the same outputs.
* A vote or an entry counts only when the driver has reported it as durable through `Core.persisted`. See safety rule 7
  (ordered persistence).
* An invalid message from a peer is dropped and counted. After `InvariantViolated`, the core must not be used again.
"""
