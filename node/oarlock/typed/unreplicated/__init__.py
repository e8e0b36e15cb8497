"""Detects commands that keep state outside the tables, where it is neither replicated nor durable.

`StateGuard` decides which objects are compared around a command. `Snapshot` compares and restores them.
"""
