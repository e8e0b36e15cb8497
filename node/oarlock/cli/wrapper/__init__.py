"""Runs the command of `oarlock lock` and `oarlock elect` so that it behaves as it would without the wrapper.

The command runs in a new process group, so that the wrapper can signal and wait for everything that the command
starts. The rest of this package hides that group from the command and from the caller:

* `launch` starts the command with the environment, descriptors and signal state that the wrapper inherited.
* `signals` receives the wrapper's signals, and `supervision` forwards them.
* `terminal` moves the terminal between the caller's process group and the command's.
* `helper_processes` starts small processes that watch the wrapper and observe signals: the guardian, the listener and
  the canary.
"""
