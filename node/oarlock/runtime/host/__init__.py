"""Connects the runtime to its host's clocks, randomness, files, threads and child processes.

`Host` bundles these dependencies. A simulation supplies its own `Host`, and can therefore reproduce the run of a whole
cluster from one seed. The real implementations keep slow work off the event loop: `WalThread` writes the log with group
commit, and `verify_file` checks a large state file in a child process. `Timer` wakes the driver at its next deadline.
See safety rule 11 (heartbeats before data).
"""
