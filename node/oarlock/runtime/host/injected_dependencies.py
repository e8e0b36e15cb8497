"""Bundles the dependencies that a member takes from its host: clocks, randomness, files, threads and peer client.

The runtime obtains these only through `Host`. A simulation supplies its own implementations, and can therefore
reproduce the run of a whole cluster from one seed.
"""

import faulthandler
import gc
import os
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from oarlock.base import system
from oarlock.machine.integrity.verify import Check, Verdict
from oarlock.machine.interface import Inspector
from oarlock.peers.client import PeerClient
from oarlock.peers.tokens import ClusterTokens
from oarlock.runtime.host.verifier import verify_file
from oarlock.runtime.host.wal_thread import WalThread
from oarlock.storage.filesystem import FileSystem, RealFiles
from oarlock.storage.frame import NONCE_BYTES


def read_wall_ms() -> int:
    return time.time_ns() // 1_000_000


def run_threads() -> None:
    """Releases the GIL for long enough that a waiting thread, such as the log's, can take it.

    A busy event loop releases the GIL often, but too briefly. Each release also restarts the time after which Python
    would force a switch, so a thread could otherwise wait for hundreds of milliseconds.
    """
    time.sleep(1e-6)


def tune_gc() -> None:
    """Makes full garbage collections rare and cheap.

    A full collection over a large log takes a tenth of a second, during which no heartbeat is sent. See safety rule 11
    (heartbeats before data).
    """
    gc.collect()
    system.trim_heap()  # The start leaves about 3 MB of freed memory behind.
    gc.freeze()
    gc.set_threshold(100_000, 50, 100)


@contextmanager
def trace_faults(path: Path) -> Iterator[None]:
    """Appends a traceback to a file if a fatal signal kills the process, unless the program has its own handler."""
    if faulthandler.is_enabled():
        yield
        return
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
        faulthandler.enable(file, all_threads=False)
        try:
            yield
        finally:
            faulthandler.disable()


@dataclass(frozen=True, slots=True)
class Host:
    monotonic: Callable[[], float] = time.monotonic  # seconds; the member's clock
    work_clock: Callable[[], float] = time.perf_counter  # seconds; measures the duration of work
    major_faults: Callable[[], int] = system.major_faults  # the page faults for which this thread has waited
    throttled_seconds: Callable[[], float | None] | None = system.throttled_seconds  # called in a thread
    wall_ms: Callable[[], int] = read_wall_ms
    rng: random.Random = field(default_factory=random.SystemRandom)
    # A follower picks a new election timeout for each message from the leader. `rng` would make a system call for that.
    election_rng: random.Random = field(default_factory=random.Random)
    files: FileSystem = field(default_factory=RealFiles)
    log_thread: type[WalThread] = WalThread
    peer_client: Callable[[ClusterTokens], PeerClient] = PeerClient
    verify: Callable[[Check, Inspector, bool], Awaitable[Verdict]] = verify_file
    trace_faults: Callable[[Path], AbstractContextManager[object]] = trace_faults
    run_threads: Callable[[], None] = run_threads
    after_startup: Callable[[], None] = tune_gc  # called once startup has finished
    process_id: Callable[[], str] = lambda: secrets.token_hex(8)  # new for each start; rule 39 (duplicate processes)

    def nonce(self) -> bytes:
        """Returns a random nonce for a log segment."""
        return self.rng.randbytes(NONCE_BYTES)

    def token(self) -> str:
        """Returns 16 random hex digits, for the suffix of a node ID (its incarnation) or of a cluster ID.

        The suffix of a cluster ID distinguishes clusters with the same name. See safety rule 16 (cluster ID binding).
        """
        return self.rng.randbytes(8).hex()
