"""Implements `oarlock snapshot` and `oarlock archive`, which save, inspect, convert and salvage backups.

Other commands read their sources through this package too. `open_backup` verifies a backup, or converts an etcd
snapshot into a temporary backup. `reading` opens an archive. The archive's logic is
in `oarlock.archive`, and the command that restores a backup is in `oarlock.cli.cluster`.

Invariants:
* `open_backup` never modifies the file that it reads.
* A download replaces a regular file atomically, so the earlier content remains after any failure.
* A downloaded backup counts as verified only if it has passed the checks of a restore.
"""
