"""Applies the key-value store's commands. `session.py` has the table that maps each command to its handler.

Invariants of every handler:
* It returns a result instead of raising an exception, and that result is identical on every member.
* It either makes all its changes at one revision or changes nothing. All checks run before the first write.
* If it touches many keys, it yields between chunks of keys (safety rule 24, non-blocking apply).
* Its results and writes never change once its command is released (safety rule 34, mixed versions).
"""
