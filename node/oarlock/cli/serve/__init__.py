"""Implements `oarlock serve`, which runs one member in this process.

The command `serve` turns its options into `NodeSettings` and `Limits`, and checks the host's limits and the data
directory. It then binds the ports, and starts the `Node` and the `Servers` on one event loop. Unlike an embedded
member, it owns the process, so it also handles signals and reloads the token and certificate files.

Invariants:
* A misspelled or omitted TLS setting stops the start before the data directory is opened.
* The ports are bound before the node starts, so a port conflict is reported before the log is replayed.
* systemd is notified once the ports and the data directory are open, with or without a quorum.
* A stop first transfers leadership, then drains the client port, then stops the node, and closes the other ports last.
  See safety rule 43 (client lifecycle).
* If a write to the log fails, the process exits without cleanup. See safety rule 5 (disk failures and full disks).
"""
