"""Checks a state machine class against a backup, for `oarlock machine check`."""
