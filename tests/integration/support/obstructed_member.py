"""Runs a member of any release from 0.4.0 on, which receives the log but cannot apply it while a marker file exists.

Usage: python obstructed_member.py MARKER -c PROGRAM ARGUMENT...

The member behaves as on a volume that has no space for the state. A real small volume would need root.
"""

import pathlib
import sys
from typing import Any

from oarlock.cli import main
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateOutOfSpace

if __name__ == "__main__":
    marker, begin = pathlib.Path(sys.argv[1]), Environment.begin

    def begin_unless_obstructed(*arguments: Any, **options: Any) -> Any:
        if marker.exists():
            raise StateOutOfSpace("the volume is too small")
        return begin(*arguments, **options)

    Environment.begin = begin_unless_obstructed
    del sys.argv[1:4]
    main()
