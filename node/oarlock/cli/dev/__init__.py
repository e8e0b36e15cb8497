"""Runs the local cluster of `oarlock dev`, whose members are real processes with real data directories.

The command `dev` starts the processes through `Members`, and `form_cluster` joins them through the admin API. The main
thread owns the processes, and then repeats three steps. `Monitor` shows elections, state changes and logged failures.
`Reloader` restarts the members after a source file has changed. Finally, the thread performs the next action that was
requested in the `playground`, which serves the web console from another thread.

Invariants:
* The members exit when the command exits, even if the command is killed or a member is paused.
* `Inspector` loads the user's class in a new process, so a faulty class cannot crash the command. A reload stops no
  member before the new class has been loaded successfully.
* Data is deleted only if the cluster's directory is temporary.
"""
