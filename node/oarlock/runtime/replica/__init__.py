"""Implements the part of a member that does no I/O. It wraps the Raft core, and tracks writes, reads and reports."""
