"""Harnesses for the Raft core."""
