"""Stores a member's durable data: the write-ahead log, the snapshots, and the identity of the data directory.

This package also recovers the log after a crash, and moves the data of a reset member into quarantine. All file access
goes through the `FileSystem` interface in filesystem.py, so that tests can run the same code on a simulated disk.
"""
