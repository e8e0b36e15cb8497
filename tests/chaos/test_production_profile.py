"""The benchmarks' emulation must impose its delays and leave nothing behind. Durations have only lower limits."""

import math
import os
import pathlib
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from benchmarks.harness import delayed_network, limited_disk
from benchmarks.harness.processes import cpu_seconds, main_thread_cpu_seconds
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long


HOLD_EMULATION = """
from benchmarks.harness import delayed_network, limited_disk, production
with delayed_network.entered(1) as relay_pid, limited_disk.attached(production.DISK) as disk:
    with disk.slowed(float("inf")):  # Even a hung disk must be removed.
        print(relay_pid, disk.server_pid, disk.root.parent, flush=True)
        input()
"""
COMPUTE_OUTSIDE_MAIN_THREAD = """
import os, threading, time
def compute():
    while time.thread_time() < 0.1:
        pass
if not os.fork():
    compute()
    os._exit(0)
os.wait()
if os.fork():
    thread = threading.Thread(target=compute)
    thread.start()
    thread.join()
else:
    compute()
os.write(1, b".")
os.read(0, 1)
"""


def is_running(pid: str) -> bool:
    return os.path.exists(f"/proc/{pid}/exe")  # A zombie has no executable.


def test_round_trip_is_delayed_in_both_directions_and_the_namespace_is_left() -> None:
    original = os.readlink("/proc/thread-self/ns/net")
    with delayed_network.entered(20_000):
        assert min(delayed_network.round_trip_seconds(3, 5000)) >= 0.04
    assert os.readlink("/proc/thread-self/ns/net") == original


def test_exempt_port_has_no_delay() -> None:
    with delayed_network.entered(60_000_000), socket.create_server((delayed_network.HOST, 0)) as listener:
        with pytest.raises(TimeoutError):
            socket.create_connection(listener.getsockname(), timeout=0.1)
        delayed_network.exempt(listener.getsockname()[1])
        with socket.create_connection(listener.getsockname(), timeout=30) as client, listener.accept()[0] as server:
            server.sendall(b".")
            assert client.recv(1) == b"."


def test_batched_packets_are_delayed_and_stay_in_order() -> None:
    with delayed_network.entered(50_000), socket.socket(type=socket.SOCK_DGRAM) as endpoint:
        endpoint.bind((delayed_network.HOST, 0))
        endpoint.settimeout(30)
        started_at = time.monotonic()
        for number in range(50):
            endpoint.sendto(bytes([number]), endpoint.getsockname())
        for number in range(50):
            assert endpoint.recv(1) == bytes([number])
            assert time.monotonic() - started_at >= 0.049


def test_every_sync_waits_for_a_flush() -> None:
    with limited_disk.attached(
        limited_disk.Model(flush_seconds=0.02, file_system=limited_disk.EXT4_WITHOUT_JOURNAL)
    ) as disk:
        appends, overwrites = limited_disk.sync_seconds(disk.root, 3, 5000)
    assert min(appends + overwrites) >= 0.02
    assert not disk.root.parent.exists()


def test_sync_on_a_hung_disk_finishes_only_after_the_fault() -> None:
    with (
        limited_disk.attached(limited_disk.Model(file_system=limited_disk.EXT4_WITHOUT_JOURNAL)) as disk,
        ThreadPoolExecutor() as pool,
    ):
        with disk.slowed(math.inf):
            syncs = pool.submit(limited_disk.sync_seconds, disk.root, 1, 5000)
            wait_until(lambda: disk.counters().requests_in_flight > 0)
            with pytest.raises(TimeoutError):
                syncs.result(timeout=0.5)
        syncs.result(timeout=30)


def test_emulation_is_removed_after_the_benchmark_is_killed() -> None:
    command, pipe = [sys.executable, "-c", HOLD_EMULATION], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd=pathlib.Path(__file__).parents[2]) as holder:
        assert holder.stdout is not None
        *pids, directory = holder.stdout.readline().strip().split(maxsplit=2)
        assert all(map(is_running, pids))
        holder.kill()
    # The disk's server exits only after the loop device has released its file.
    wait_until(lambda: not os.path.exists(directory) and not any(map(is_running, pids)), seconds=120)


def test_cpu_time_includes_an_exited_thread_an_exited_child_and_a_running_child() -> None:
    command = [sys.executable, "-c", COMPUTE_OUTSIDE_MAIN_THREAD]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.read(2) == b".."
        main_thread = main_thread_cpu_seconds(process.pid)
        assert cpu_seconds(process.pid) - main_thread >= 0.27  # The exited child's time is rounded down to ticks.
