"""Runs the command of `oarlock lock` and `oarlock elect` so that it behaves as if it had been started directly.

In this package, the wrapper is the `oarlock` process, and the caller is the shell or script that started the wrapper.
The command runs in a new process group, so that the wrapper can signal and wait for all of the command's processes. The
following modules hide the side effects of that new group from the command and the caller:

* `launch` starts the command with the environment, descriptors and signal state that the wrapper inherited.
* `signals` receives the wrapper's signals, and `supervision` forwards them.
* `terminal` passes control of the terminal between the caller's process group and the command's process group.
* `helper_processes` starts three small processes, called the guardian, the listener and the canary. The guardian
  terminates the command if the wrapper dies. The listener reports the signals that the command's group receives. The
  canary detects a signal that is sent to all processes at once, as when systemd stops a service.
"""
