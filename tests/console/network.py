"""Gives the browser tests their own network, which has only loopback.

    python -m tests.console.network COMMAND...

Chromium aborts its requests with ERR_NETWORK_CHANGED whenever a network interface of the host changes, for example
because a container starts.
"""

import ctypes
import fcntl
import os
import socket
import struct
import sys

CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def isolate_if_permitted() -> None:
    """Moves this thread, and everything that it starts, into a new network namespace. That requires root on Linux."""
    if sys.platform == "linux" and ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0:
        with socket.socket() as control:
            fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


if __name__ == "__main__":
    isolate_if_permitted()
    os.execvp(sys.argv[1], sys.argv[1:])
