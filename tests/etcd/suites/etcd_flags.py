"""Reads the flags of `etcd` that matter for an Oarlock member, and ignores the others."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

_MILLISECONDS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000}


@dataclass(frozen=True)
class EtcdFlags:
    name: str
    directory: Path
    host: str
    client_port: int
    peer_port: int
    initial_cluster: str
    progress_ms: int | None

    @property
    def member_names(self) -> list[str]:
        return [_member_name(member.partition("=")[0]) for member in self.initial_cluster.split(",")]


def parse(arguments: Sequence[str]) -> EtcdFlags:
    """Accepts one or two dashes, and a value after `=` or in the next argument. Raises KeyError for a missing flag."""
    values = {}
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=True):
        if argument.startswith("-"):
            flag, equals, value = argument.lstrip("-").partition("=")
            values[flag] = value if equals else following
    client, peer = (urlsplit(values[f"listen-{kind}-urls"]) for kind in ("client", "peer"))
    if not (client.scheme == peer.scheme == "http" and client.hostname and client.port and peer.port):
        raise ValueError(f"the launcher supports only http://HOST:PORT, not {client.geturl()} and {peer.geturl()}")
    name, interval = values.get("name", "default"), values.get("watch-progress-notify-interval")
    return EtcdFlags(
        name=_member_name(name),
        directory=Path(values["data-dir"]),
        host=client.hostname,
        client_port=client.port,
        peer_port=peer.port,
        initial_cluster=values.get("initial-cluster", f"{name}={peer.geturl()}"),
        progress_ms=_milliseconds(interval) if interval else None,
    )


def _member_name(name: str) -> str:
    """etcd accepts any name, but Oarlock accepts only lowercase letters, digits, hyphens and dots."""
    return re.sub(r"[^a-z0-9]", "-", name.lower())[-100:].strip("-")


def _milliseconds(duration: str) -> int:
    """Converts a Go duration such as `1m30s`."""
    parts = re.findall(r"([\d.]+)(ms|s|m|h)", duration)
    return round(sum(float(number) * _MILLISECONDS[unit] for number, unit in parts))
