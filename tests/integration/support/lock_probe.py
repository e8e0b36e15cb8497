"""A command for the tests of `oarlock lock`: `lock_probe.py NAME [SIGNAL...]`.

It writes its process ID to NAME.pid, appends each of the given signals that it receives to NAME.log, and exits when the
file NAME.exit exists.
"""

import os
import signal
import sys
import time
from pathlib import Path


def log(number: int, frame: object) -> None:
    os.write(LOG, signal.Signals(number).name.removeprefix("SIG").encode() + b"\n")


NAME = sys.argv[1]
LOG = os.open(f"{NAME}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
signal.signal(signal.SIGINT, signal.SIG_DFL)
for name in sys.argv[2:]:
    signal.signal(signal.Signals[f"SIG{name}"], log)
Path(f"{NAME}.new").write_text(str(os.getpid()))
os.rename(f"{NAME}.new", f"{NAME}.pid")
while not os.path.exists(f"{NAME}.exit"):
    time.sleep(0.02)
