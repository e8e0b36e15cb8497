"""Verifies the state file of any state machine, without importing the class of a custom one.

The checks are in `oarlock.machine`. This package selects the inspector that knows the file's records, so it imports
both `kv` and `typed`. The runtime may import neither, and therefore runs `child.py` by its name.
"""
