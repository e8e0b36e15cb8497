"""Only an event loop that waits for its disk counts as blocked (safety rule 58, impaired members)."""

import sys
import threading
from types import SimpleNamespace

import pytest

from oarlock.base import system
from oarlock.runtime.health import blocked_loop
from oarlock.runtime.health.blocked_loop import SAMPLE_SECONDS, BlockDetector

WAKEUP_SECONDS = 0.00002  # Linux 6 uses about this much CPU time per sample for a throttled writer.


class Thread:
    """Plays the kernel's view of the event loop's thread."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.state, self.cpu_seconds, self.major_faults, self.callbacks = "S", 0.0, 0, []
        monkeypatch.setattr(system, "thread_state", lambda _: (self.state, self.major_faults))
        monkeypatch.setattr(blocked_loop, "time", SimpleNamespace(clock_gettime=lambda _: self.cpu_seconds))
        self.detector = BlockDetector(SimpleNamespace(call_soon_threadsafe=self.callbacks.append), 0)

    def run(self, states: str, cpu_seconds: float = 0.0, major_faults: int = 0, loops: bool = False) -> list[float]:
        """Takes one sample for each state. The other arguments say what the thread does between two samples."""
        samples = []
        for self.state in states:
            self.cpu_seconds += cpu_seconds
            self.major_faults += major_faults
            while loops and self.callbacks:
                self.callbacks.pop()()
            samples.append(self.detector.sample())
        return samples


@pytest.fixture
def thread(monkeypatch: pytest.MonkeyPatch) -> Thread:
    return Thread(monkeypatch)


def test_throttled_writer_is_blocked(thread: Thread) -> None:
    samples = thread.run("D" + "DDDR" * 1000, WAKEUP_SECONDS)  # On a busy host, a wakeup waits for a processor.
    assert samples == sorted(samples)
    assert (samples[-1], thread.detector.has_run(), len(thread.callbacks)) == (3000 * SAMPLE_SECONDS, False, 1)


WORKING = {
    "idle": {"states": "S" * 40},
    "busy": {"states": "R" * 40, "cpu_seconds": SAMPLE_SECONDS},
    "one long computation with many writes": {"states": "D" * 40, "cpu_seconds": 0.01},
    "stopped by its CPU limit": {"states": "D" + "R" * 40},
    "paused": {"states": "D" + "T" * 40},
    "waiting for a lock": {"states": "D" + "S" * 40},
    "one long series of cold reads": {"states": "D" * 40, "cpu_seconds": WAKEUP_SECONDS, "major_faults": 1},
    "many short waits for a slow disk": {"states": "D" * 40, "cpu_seconds": WAKEUP_SECONDS, "loops": True},
    "unknown": {"states": [""] * 40},
}


@pytest.mark.parametrize("case", WORKING)
def test_working_or_stopped_thread_is_never_blocked(thread: Thread, case: str) -> None:
    assert max(thread.run(**WORKING[case])) == 0


@pytest.mark.parametrize("case", ["idle", "busy", "waiting for a lock", "many short waits for a slow disk"])
def test_block_ends_even_if_the_loop_then_hangs_for_a_different_reason(thread: Thread, case: str) -> None:
    assert thread.run("D" * 13)[-1] == 3.0
    assert thread.run(**WORKING[case])[1:3] == [0, 0]


def test_idle_loop_is_not_woken(thread: Thread) -> None:
    thread.run("S" * 10)
    assert thread.callbacks == []


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the state of a thread")
def test_kernel_reports_the_state_and_the_page_faults_of_a_thread() -> None:
    import resource

    before = resource.getrusage(resource.RUSAGE_THREAD).ru_majflt
    state, major_faults = system.thread_state(threading.get_native_id())
    assert state == "R"
    assert before <= major_faults <= resource.getrusage(resource.RUSAGE_THREAD).ru_majflt
    assert system.thread_state(0) == ("", 0)
