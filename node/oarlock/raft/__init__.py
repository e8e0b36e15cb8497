"""Implements the Raft consensus algorithm without any I/O.

This package does not use a clock, a disk, a network or asyncio. The driver in `oarlock.runtime` passes messages,
requests and the current time to `core.Core`, and carries out the effects that the core returns (see effects.py).

In this package, "the paper" is "In Search of an Understandable Consensus Algorithm" by Ongaro and Ousterhout, and "the
thesis" is Ongaro's "Consensus: Bridging Theory and Practice". The safety rules are defined in
docs/development/safety-rules.md.
"""
