"""Runs a program, and counts the function calls of its main thread between two signals.

    python call_counter.py FILE -c PROGRAM ARGUMENTS...

SIGUSR1 starts counting. SIGUSR2 stops counting and writes the profile to FILE.
"""

import cProfile
import os
import signal
import sys

file, _, program, *arguments = sys.argv[1:]
profile = cProfile.Profile()


def end(*_: object) -> None:
    profile.disable()
    profile.dump_stats(f"{file}.part")
    os.rename(f"{file}.part", file)
    profile.clear()


signal.signal(signal.SIGUSR1, lambda *_: profile.enable())
signal.signal(signal.SIGUSR2, end)
sys.argv = ["oarlock", *arguments]
exec(program)
