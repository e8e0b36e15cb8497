"""Supervises the command that runs under a lock."""

from __future__ import annotations

import subprocess

from oarlock.cli.output import FAILED, say
from oarlock.client.threads import Lock

GRACE_SECONDS = 10.0  # for the command to end once the lock is lost, before it is killed
LOOK_SECONDS = 0.2


def supervise(child: subprocess.Popen[bytes], held: Lock, received: list[int]) -> int:
    while True:
        try:
            return child.wait(LOOK_SECONDS)
        except subprocess.TimeoutExpired:
            while received:
                child.send_signal(received.pop())
        if held.lost:
            say("the lock is lost, or may be: the command is terminated")
            child.terminate()
            try:
                child.wait(GRACE_SECONDS)
            except subprocess.TimeoutExpired:
                child.kill()
            return child.wait() or FAILED
