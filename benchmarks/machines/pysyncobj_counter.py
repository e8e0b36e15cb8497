"""Runs one process of a PySyncObj counter. The last two arguments are the package's directory and options in JSON."""

import functools
import json
import logging
import queue
import sys
import time
from typing import Any

from benchmarks.machines.counter_process import Increments, arguments, next_load, reply


def load(counter: Any, seconds: float, outstanding: int) -> tuple[float, float, float]:
    """Each callback sends the next increment from PySyncObj's own thread, so no thread switch delays it."""
    increments, errors = Increments(seconds), queue.SimpleQueue[int]()

    def send() -> None:
        counter.add(1, callback=functools.partial(applied, time.perf_counter()))

    def applied(sent_at: float, total: int, error: int) -> None:
        if not error and increments.add(total, sent_at):
            send()
        else:
            errors.put(error)

    for _ in range(outstanding):
        send()
    for _ in range(outstanding):
        if error := errors.get():
            raise RuntimeError(f"an increment failed with PySyncObj's FAIL_REASON {error}")
    return increments.figure()


def main() -> None:
    sys.path.append(sys.argv[4])
    from pysyncobj import SyncObj, SyncObjConf
    from pysyncobj.batteries import ReplCounter

    directory, port, ports = arguments()
    directory.mkdir()
    logging.disable()  # With short timers, followers log each entry that they rewrite, which would slow them down.
    files = {"journalFile": str(directory / "journal"), "fullDumpFile": str(directory / "dump")}
    configuration = SyncObjConf(**files, connectionRetryTime=0.1, **json.loads(sys.argv[5]))
    counter, others = ReplCounter(), [f"127.0.0.1:{other}" for other in ports if other != port]
    node = SyncObj(f"127.0.0.1:{port}", others, configuration, consumers=[counter])
    counter.add(0, sync=True, timeout=60)
    reply("ready")
    while request := next_load():
        reply(load(counter, *request) if node.getStatus()["leader"] == node.selfNode else None)


if __name__ == "__main__":
    main()
