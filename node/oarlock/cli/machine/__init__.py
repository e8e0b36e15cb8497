"""Implements `oarlock machine`, which checks a state machine class against a backup, and manages failed timers.

The command `check` needs no cluster. It passes a scratch copy of the backup to `rehearse`, which activates the class
with the code that a leader uses, and then reads every row. No command or timer of the class runs, and the backup is
never changed. The timer commands instead call a running cluster on its client port.
"""
