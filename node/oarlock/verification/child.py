"""Verifies a state file in a child process of a member. See `runtime/host/verifier.py`.

The arguments are the name of the state machine and those of its trees. The process reads a `Check` as one line of JSON,
and prints a `Verdict`. It creates no files.
"""

import sys

import msgspec

from oarlock.machine.integrity.verify import Check, run_check
from oarlock.verification.inspectors import inspector_for


def main() -> None:
    name, *trees = sys.argv[1:]
    check = msgspec.json.decode(sys.stdin.buffer.readline(), type=Check)
    machine = inspector_for(name)
    if list(machine.trees) != trees:
        sys.exit(f"the state machine {name!r} has an unknown layout")
    sys.stdout.buffer.write(b"\n" + msgspec.json.encode(run_check(check, machine)))
    sys.stdout.flush()
