"""Copies a cluster's log to a store, and rebuilds the state of any archived point (safety rule 54, archives).

`writing` is the archiver, and `reading` is everything that replays an archive. The other modules define the format.
"""
