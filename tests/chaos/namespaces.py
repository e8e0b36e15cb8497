"""Runs members in network namespaces on a private bridge, and partitions them with nftables.

* The test runs in the bridge's namespace, so it reaches every member during any partition.
* A link (A, B) carries the packets from A to B. They are filtered and counted in B's namespace.
* The namespaces are anonymous, so the kernel removes them when their processes exit. They have no route to the host's
  network.
"""

import contextlib
import itertools
import json
import os
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from tests.chaos.commands import run

TABLE = "chaos"
BRIDGE_ADDRESS = "10.77.0.1"

Link = tuple[str, str]  # (sender, receiver)

# These nftables verdicts decide what happens to a matching packet.
DROP = "drop"
RESET = "reject with tcp reset"
# The empty expression matches every packet.
EACH = ""


def some(percent: int) -> str:
    """Returns an nftables expression that matches this percentage of the packets at random."""
    return f"numgen random mod 100 < {percent}"


def beyond(mebibytes_per_second: int) -> str:
    """Returns an nftables expression that matches the packets that exceed this rate."""
    return f"limit rate over {mebibytes_per_second} mbytes/second"


def larger_than(size_bytes: int) -> str:
    """Returns an nftables expression that matches the packets that exceed this size."""
    return f"meta length > {size_bytes}"


# -- which links a partition cuts --------------------------------------------------------------------------------------


def between(some: Iterable[str], others: Iterable[str]) -> set[Link]:
    """Returns all links between two groups, in both directions."""
    pairs = list(itertools.product(some, others))
    return {link for a, b in pairs for link in ((a, b), (b, a)) if a != b}


def deaf(member: str, names: Iterable[str]) -> set[Link]:
    """Returns the links to a member. If they are cut, the member can send but not receive."""
    return {(other, member) for other in names if other != member}


def mute(member: str, names: Iterable[str]) -> set[Link]:
    """Returns the links from a member. If they are cut, the member can receive but not send."""
    return {(member, other) for other in names if other != member}


def ring(names: Sequence[str]) -> set[Link]:
    """Returns the links to cut so that each member reaches only its neighbors in a ring.

    With five members, each member then reaches a different majority.
    """
    size, apart = len(names), set()
    for i, j in itertools.combinations(range(size), 2):
        if min(j - i, size - (j - i)) > (size // 2) // 2:
            apart |= between([names[i]], [names[j]])
    return apart


def ruleset(cut: Mapping[str, Sequence[str]], verdict: str = DROP, which: str = EACH) -> dict[str, str]:
    """Returns the nftables rules of each receiver. `cut` maps receivers to the source addresses to filter."""
    return {
        receiver: "\n".join(
            [
                f"table inet {TABLE} {{",
                "  chain heard {",
                "    type filter hook input priority 0; policy accept;",
                *(f"    ip saddr {sender} meta l4proto tcp {which} counter {verdict}" for sender in senders),
                "  }",
                "}",
            ]
        )
        for receiver, senders in cut.items()
    }


def packets(listed: Mapping[str, Any]) -> int:
    """Returns the sum of all packet counters in the output of `nft -j list table`."""
    return sum(
        expression["counter"]["packets"]
        for item in listed["nftables"]
        for expression in item.get("rule", {}).get("expr", ())
        if isinstance(expression.get("counter"), dict)
    )


# -- the network itself ------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Host:
    """A member's network namespace, which the process `holder` keeps alive."""

    address: str
    holder: subprocess.Popen[bytes]

    @property
    def wrapper(self) -> tuple[str, ...]:
        """The prefix that runs a command in this namespace."""
        return ("nsenter", f"--net=/proc/{self.holder.pid}/ns/net", "--")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Keeps the calling thread in this namespace until the block exits."""
        with open("/proc/thread-self/ns/net") as original, open(f"/proc/{self.holder.pid}/ns/net") as own:
            os.setns(own.fileno(), os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(original.fileno(), os.CLONE_NEWNET)


class Network:
    """Creates the network, and keeps the calling thread in the bridge's namespace until the block exits."""

    def __init__(self, *names: str) -> None:
        self._names = names
        self._outside = -1
        self.hosts: dict[str, Host] = {}
        self._cut: set[str] = set()  # receivers that have rules

    def __enter__(self) -> Self:
        self._outside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        os.unshare(os.CLONE_NEWNET)
        try:
            run("ip", "link", "set", "lo", "up")
            run("ip", "link", "add", "middle", "type", "bridge")
            run("ip", "addr", "add", f"{BRIDGE_ADDRESS}/24", "dev", "middle")
            run("ip", "link", "set", "middle", "up")
            for name in self._names:
                self.add(name)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for host in self.hosts.values():
            host.holder.kill()
            host.holder.wait()
        os.setns(self._outside, os.CLONE_NEWNET)
        os.close(self._outside)

    def add(self, name: str) -> Host:
        number = len(self.hosts) + 11
        own = os.readlink("/proc/thread-self/ns/net")
        holder = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "sleep", "infinity"])
        host = self.hosts[name] = Host(f"10.77.0.{number}", holder)
        while os.readlink(f"/proc/{holder.pid}/ns/net") == own:
            assert holder.poll() is None, (
                f"the process that holds the network namespace of {name} exited with status {holder.returncode}"
            )
            time.sleep(0.005)
        run("ip", "link", "add", f"to{number}", "type", "veth", "peer", "name", "eth0", "netns", holder.pid)
        run("ip", "link", "set", f"to{number}", "master", "middle", "up")
        for command in ("link set lo up", f"addr add {host.address}/24 dev eth0", "link set eth0 up"):
            run(*host.wrapper, "ip", *command.split())
        return host

    def cut(self, links: Iterable[Link], *, verdict: str = DROP, which: str = EACH) -> None:
        """Replaces the current partition: applies `verdict` to the packets on these links that match `which`."""
        self.heal()
        senders: dict[str, list[str]] = {}
        for sender, receiver in sorted(links):
            senders.setdefault(receiver, []).append(self.hosts[sender].address)
        for receiver, text in ruleset(senders, verdict, which).items():
            run(*self.hosts[receiver].wrapper, "nft", "-f", "-", given=text)
            self._cut.add(receiver)

    def heal(self) -> None:
        for receiver in self._cut:
            run(*self.hosts[receiver].wrapper, "nft", "delete", "table", "inet", TABLE)
        self._cut.clear()

    def lost(self, receiver: str) -> int:
        """Returns the number of packets to this receiver that were dropped or rejected since the last `cut`."""
        listed = run(*self.hosts[receiver].wrapper, "nft", "-j", "list", "table", "inet", TABLE)
        return packets(json.loads(listed))

    def lost_packets(self) -> dict[str, int]:
        """Returns the number of lost packets for each receiver that has a cut link."""
        return {receiver: self.lost(receiver) for receiver in sorted(self._cut)}
