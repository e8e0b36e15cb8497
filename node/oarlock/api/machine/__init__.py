"""Serves the HTTP routes of a custom state machine: commands, queries, live queries, tables and timers.

`ClientApp` uses `MachineApp` instead of `KvApp` if the member runs a user's class. `MachineApp` finds a command or a
query by its name in that class, validates the arguments, and passes the call to `MachineCalls` in the service. Invalid
arguments therefore never reach the log. A small command without query parameters can take the fast path. `QueryStream`
sends the results of a live query, and `StateRoutes` shows the tables and timers to administrators.
"""
