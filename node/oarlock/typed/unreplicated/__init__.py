"""Detects commands and queries that keep state outside the tables, where it is neither replicated nor durable.

`StateGuard` decides which objects are compared around a call. `Snapshot` compares and restores them.
"""
