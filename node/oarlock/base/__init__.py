"""Provides the low-level utilities that the other packages share, such as logging and operating system calls.

A member writes its log events through `log`, an `EventLogger`. A long-running process calls `write_in_background` at
startup, so that a slow reader of its output cannot block it. `system` wraps the calls that differ between platforms,
and `child_process` starts every Python child process, except for the guardians that must outlive their parent. The
package also declares the types of metrics, finds the memory limit, and parses times, durations and release versions. It
imports no other package of Oarlock, so every package may use it.
"""
