"""Verifies a state file in a child process of a member. See `runtime/verifier.py`.

The process reads a `Check` as one line of JSON, and prints a `Verdict`. It exits when its input is closed, so it does
not outlive the member. It creates no files, and does not import the class of a custom state machine.
"""

from __future__ import annotations

import os
import sys
import threading
from contextlib import suppress

import msgspec

from oarlock.machine.interface import Inspector
from oarlock.machine.verify import Check, run_check


def inspector_for(name: str) -> Inspector:
    from oarlock.kv import KvMachine

    if name == KvMachine.name:
        return KvMachine()
    from oarlock.typed.restore import AnyMachine

    return AnyMachine(name)


def main(niceness: int, name: str, trees: list[str]) -> None:
    check = msgspec.json.decode(sys.stdin.buffer.readline(), type=Check)
    threading.Thread(target=_exit_with_member, daemon=True).start()
    machine = inspector_for(name)
    if list(machine.trees) != trees:
        sys.exit(f"the state machine {name!r} has an unknown layout")
    with suppress(OSError):  # A sandbox may forbid this call.
        os.nice(niceness)
    sys.stdout.buffer.write(b"\n" + msgspec.json.encode(run_check(check, machine)))
    sys.stdout.flush()


def _exit_with_member() -> None:
    try:
        os.read(sys.stdin.fileno(), 1)
    finally:
        os._exit(1)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], sys.argv[3:])
