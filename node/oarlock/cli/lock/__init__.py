"""Runs the command of `oarlock lock` and `oarlock elect` so that it behaves as if it had been started directly.

In this package, the wrapper is the `oarlock` process, and the caller is the shell or script that started the wrapper.
The Python client acquires and renews the lock, and `Supervisor` runs the command. The command gets a new process group,
so that the wrapper can signal and wait for all of its processes. `Signals` and `Terminal` hide the side effects of that
group from the command and the caller. The wrapper also starts three small processes. `Guardian` terminates the command
if the wrapper dies. `Listener` reports the signals that the command's group receives. `Canary` detects a signal that is
sent to all processes at once, as when systemd stops a service.

Invariants:
* The command inherits the wrapper's environment, descriptors and signal state.
* The command receives each signal once, whether the signal was sent to the wrapper or by the terminal.
* When the lock is lost, the command's process group is terminated.
"""
