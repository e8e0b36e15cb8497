"""Starts, disables, restarts and stops a member.

`participation.py` defines the stages, their transitions, and what the member reports in each stage. `Lifecycle`
(`owner.py`) is the only writer of the stage, and the only code that creates or closes a driver. The status,
housekeeping and the admin operations all read the `Lifecycle`, and this package imports none of them.

The table in `client_lifecycle.py` maps each `Phase` and `Kind` of request to an `Action`, which `ClientGate` enforces
for every protocol. See safety rule 43 (client lifecycle). `ClientDrain` tracks a request to move the clients to other
members.

Invariants:
* Every restart goes through `Lifecycle.restarting`, and cannot overlap another restart or the shutdown.
* A member that has failed or is stopping never opens its data again. See safety rule 5 (disk failures and full disks).
"""
