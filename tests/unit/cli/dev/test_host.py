"""Tests the addresses that `oarlock dev --host` listens on, prints and accepts."""

from pathlib import Path

import pytest

from oarlock.api.http.errors import ApiError
from oarlock.cli.dev.command import _listen_host
from oarlock.cli.dev.members import MemberProcess
from oarlock.cli.dev.playground.app import check_host
from oarlock.cli.output import CommandError
from oarlock.cli.serve.options import ListenAddress


@pytest.mark.parametrize(
    ("given", "bound", "printed", "warns"),
    [
        ("localhost", "127.0.0.1", "127.0.0.1", False),
        ("::1", "::1", "[::1]", False),
        ("0.0.0.0", "0.0.0.0", "127.0.0.1", True),
        ("::", "", "127.0.0.1", True),
        ("192.0.2.1", "192.0.2.1", "192.0.2.1", True),
    ],
)
def test_host_changes_neither_the_peer_port_nor_the_host_check(
    given: str, bound: str, printed: str, warns: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    host = _listen_host(given)
    assert ("warning" in capsys.readouterr().err) is warns
    command = MemberProcess("m1", 2379, Path(), Path(), host=host).command(Path(), None, [])
    options = dict(zip(command[4::2], command[5::2], strict=True))
    hosts = [ListenAddress.parse(options[f"--listen-{port}"], "").host for port in ("client", "peer", "ops")]
    assert (hosts, options["--client-url"]) == ([bound, "127.0.0.1", bound], f"http://{printed}:2379")
    for name in (printed, "localhost", "[::1]"):
        check_host({"headers": [(b"host", f"{name}:2388".encode())]}, host.in_url, 2388)
    for header in (b"example.com:2388", b"0.0.0.0:2388", b"127.0.0.1:1"):
        with pytest.raises(ApiError):
            check_host({"headers": [(b"host", header)]}, host.in_url, 2388)


@pytest.mark.parametrize("given", ["", "example.com", "0.0.0.0:2379"])
def test_host_must_be_an_ip_address(given: str) -> None:
    with pytest.raises(CommandError, match="takes an IP address"):
        _listen_host(given)
