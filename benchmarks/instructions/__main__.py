"""Counts the instructions that a member executes for one operation. The counts do not depend on the host's load.

    python -m benchmarks.instructions [WORKLOAD...] [--save DIRECTORY]

The counts include the client protocol, Raft, the log and the store of a single member. They omit the client, the
kernel, replication and cache misses.
"""

import argparse
import sys
from pathlib import Path

from benchmarks.instructions.callgrind import instructions_per_operation, missing_programs
from benchmarks.instructions.workloads import WORKLOADS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="WORKLOAD", help=f"count only these: {', '.join(WORKLOADS)}")
    parser.add_argument("--save", type=Path, metavar="DIRECTORY", help="keep the profiles, for callgrind_annotate")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - WORKLOADS.keys():
        parser.error(f"no such workload: {', '.join(sorted(unknown))}; the workloads are {', '.join(WORKLOADS)}")
    if missing := missing_programs():
        sys.exit(f"cannot count instructions without {' and '.join(missing)}; install the missing programs")
    for name, count in instructions_per_operation(arguments.names or WORKLOADS, arguments.save).items():
        print(f"{name:<18} {count:>10,} instructions per {WORKLOADS[name].operation}")


if __name__ == "__main__":
    main()
