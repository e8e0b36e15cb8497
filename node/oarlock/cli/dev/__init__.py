"""Runs the local cluster of `oarlock dev`.

* `members` starts and stops the member processes, and `formation` turns them into a cluster.
* `playground` serves the web console, with controls that kill, pause and restart the members. `pausing` pauses a
  member safely.
* `monitor` shows elections and state changes, and `log_reports` shows the failures that the members log.
* `inspection` loads the user's state machine class in a separate process, which runs the module `probe`.
  `import_tracking` finds the source files of the class.
* `reloading` decides what happens to the members and their data after a source file has changed.
* `hints` builds the example requests, and `terminal` prints the events.
"""
