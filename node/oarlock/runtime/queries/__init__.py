"""Runs the queries of a custom state machine in threads, so that a slow query does not block Raft."""
