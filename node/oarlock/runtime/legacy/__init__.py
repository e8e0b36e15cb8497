"""Handles logs with legacy calls, which are the commands logged before cluster version 3 (see `typed/legacy`).

Rebuilding the state executes these calls again, so a changed class could silently change acknowledged results. During
crash recovery, `check_replay` therefore compares a trial replay with the previous state file. It raises `CannotApply`
if the states differ in a way that damage cannot explain. See safety rule 40 (execution on the leader).
"""
