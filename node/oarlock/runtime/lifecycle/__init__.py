"""Starts, disables, restarts and stops a member.

`participation.py` defines the stages, their transitions, and what the member reports in each stage. `Lifecycle`
(`owner.py`) is the only writer of the stage, and the only code that creates or closes a driver. The status, the client
gate, housekeeping and the admin operations all read the `Lifecycle`, and this package imports none of them.

Invariants:
* Every restart goes through `Lifecycle.restarting`, and cannot overlap another restart or the shutdown.
* A member that has failed or is stopping never opens its data again. See safety rule 5 (disk failures and full disks).
"""
