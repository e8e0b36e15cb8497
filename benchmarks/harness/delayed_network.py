"""Provides a network namespace in which every packet to or from `HOST` is delayed. It requires root, TUN and gcc.

A routing rule sends these packets to a TUN device, and packet_delay.c returns them. The delay is below TCP, so it also
applies to handshakes, acknowledgments and resets. The kernel removes the namespace when its last process exits.
`DelayedHost` uses the same relay for single links between the hosts of tests/chaos/namespaces.py.
"""

import contextlib
import ctypes
import fcntl
import os
import pathlib
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator

from benchmarks.harness.processes import EXIT_WITH_PARENT, prioritize
from tests.chaos.commands import run
from tests.chaos.namespaces import Host

HOST, DEVICE = "127.1.0.1", "delay"
SOURCE = pathlib.Path(__file__).with_name("packet_delay.c")
CLONE_NEWNET = 0x40000000
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR, TUN_F_CSUM = 0x1, 0x1000, 0x4000, 0x1
SETTINGS = {f"{DEVICE}/route_localnet": 1, f"{DEVICE}/accept_local": 1, f"{DEVICE}/rp_filter": 0, "all/rp_filter": 0}
# "iif lo" matches a packet when a process sends it, but not when it returns from the device. The route names
# Linux's default congestion control, because some hosts use BBR, which paces packets.
ROUTES = f"""\
link set lo up
link set {DEVICE} mtu 65520 txqueuelen 10000 up
route add default dev {DEVICE} src {HOST} congctl cubic table 100
rule add pref 1 iif lo to {HOST} lookup 100
rule add pref 2 iif lo from {HOST} lookup 100
rule add pref 3 lookup local
rule del pref 0
"""


@contextlib.contextmanager
def entered(one_way_microseconds: int) -> Iterator[int]:
    """Moves this thread into the namespace until the block exits, and yields the process ID of the relay.

    Threads and processes stay in the namespace in which they were started, so call `asyncio.run` inside the block.
    """
    with _new_namespace(), _relay(one_way_microseconds, 0, ROUTES) as relay_pid:
        yield relay_pid


class DelayedHost:
    """Delays the packets that a host sends to selected hosts. The relay runs until `stack` is closed."""

    def __init__(self, stack: contextlib.ExitStack, host: Host, one_way_seconds: float, jitter: float) -> None:
        self._host = host
        routes = f"link set {DEVICE} txqueuelen 10000 up\n"
        routes += f"route add default dev {DEVICE} src {host.address} congctl cubic table 100\n"
        with host.entered():
            stack.enter_context(_relay(round(one_way_seconds * 1e6), jitter, routes))
            pathlib.Path("/proc/sys/net/ipv4/conf", DEVICE, "forwarding").write_text("1")

    @contextlib.contextmanager
    def delaying(self, receivers: Iterable[Host]) -> Iterator[None]:
        """Delays the packets to these hosts until the block exits, also on existing connections."""
        rules = "".join(f"rule add iif lo to {receiver.address} lookup 100\n" for receiver in receivers)
        run(*self._host.wrapper, "ip", "-batch", "-", given=rules)
        try:
            yield
        finally:
            run(*self._host.wrapper, "ip", "rule", "flush", "table", "100")

    def delayed_packets(self) -> int:
        devices = pathlib.Path(f"/proc/{self._host.holder.pid}/net/dev").read_text()
        return int(devices.partition(f"{DEVICE}:")[2].split()[1])

    def round_trip_seconds(self, receiver: Host) -> float:
        """Measures the time until `receiver` refuses a connection to an unused port."""
        with self._host.entered():
            started_at = time.perf_counter()
            with contextlib.suppress(ConnectionRefusedError):
                socket.create_connection((receiver.address, 1), timeout=10).close()
            return time.perf_counter() - started_at


@contextlib.contextmanager
def _relay(one_way_microseconds: int, jitter: float, routes: str) -> Iterator[int]:
    """Creates the TUN device in this thread's namespace, and yields the process ID of its relay."""
    with open("/dev/net/tun", "r+b", buffering=0) as tun, tempfile.TemporaryDirectory() as directory:
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
        fcntl.ioctl(tun, TUNSETOFFLOAD, TUN_F_CSUM)  # As with a network card, the kernel computes no checksums.
        os.set_blocking(tun.fileno(), False)
        for name, value in SETTINGS.items():
            pathlib.Path("/proc/sys/net/ipv4/conf", name).write_text(str(value))
        run("ip", "-batch", "-", given=routes)
        program = os.path.join(directory, SOURCE.stem)
        run("gcc", "-O2", "-Wall", "-Werror", "-o", program, SOURCE, seconds=120)
        command = [*EXIT_WITH_PARENT, program, str(tun.fileno()), str(one_way_microseconds), str(jitter)]
        with subprocess.Popen(command, pass_fds=[tun.fileno()]) as relay:
            try:
                prioritize(relay.pid)
                yield relay.pid
            finally:
                relay.kill()


def exempt(port: int) -> None:
    """Ends the delay of the TCP connections to this port. Call it inside the block of `entered`."""
    for field in ("sport", "dport"):
        run("ip", "rule", "add", "pref", "0", "ipproto", "tcp", field, str(port), "lookup", "local")


@contextlib.contextmanager
def _new_namespace() -> Iterator[None]:
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as original:
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot create a network namespace; run the benchmark as root")
        try:
            yield
        finally:
            if libc.setns(original.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot return to the original network namespace")


def round_trip_seconds(count: int, size_bytes: int) -> list[float]:
    """Measures `count` TCP exchanges with `HOST`, each with a request of `size_bytes` and a response of one byte."""
    durations = []
    with (
        socket.create_server((HOST, 0)) as listener,
        socket.create_connection(listener.getsockname(), timeout=30) as client,
        listener.accept()[0] as server,
    ):
        for _ in range(count):
            started_at = time.perf_counter()
            client.sendall(bytes(size_bytes))
            server.recv(size_bytes, socket.MSG_WAITALL)
            server.sendall(b".")
            client.recv(1)
            durations.append(time.perf_counter() - started_at)
    return durations
