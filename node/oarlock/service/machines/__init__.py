"""Runs the commands and queries of a custom state machine, for the HTTP API and for embedded members.

`MachineCalls` is the entry point. It checks a command against the caller's permissions and the active class version,
encodes the call, and submits it again if the caller waits after `NotYet`. The command itself does not run here. See
safety rule 40 (execution on the leader). A query does not use the log, but runs on this member in a query thread.
`MachineState` lets administrators read the tables and timers directly, and retry or discard failed timers.
"""
