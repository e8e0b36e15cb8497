"""The options of `oarlock serve` reach their fields, in the units of those fields."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import typer

from oarlock.api.limits import Limits
from oarlock.cli.app import build_app
from oarlock.cli.serve.options import ServeConfiguration, read_configuration
from oarlock.runtime.memory_sizes import tuning_for
from oarlock.runtime.settings import NodeSettings

TOKEN = "0123456789abcdef0123456789abcdef"
DEFAULTS = NodeSettings("a", Path("data"), "http://127.0.0.1:2380", "http://127.0.0.1:2379", TOKEN, tls_ports=())


def configured(directory: Path, options: str = "", memory_limit: int | None = None) -> ServeConfiguration:
    (directory / "token").write_text(TOKEN)
    required = ["--name=a", "--data-dir=data", f"--cluster-token-file={directory / 'token'}"]
    command = typer.main.get_command(build_app("serve")).commands["serve"]
    with patch("oarlock.cli.serve.options.memory_limit_bytes", return_value=memory_limit):
        return read_configuration(command.make_context("serve", [*required, *options.split()]).params)


def test_defaults_of_the_options_are_the_defaults_of_the_fields(tmp_path: Path) -> None:
    configuration = configured(tmp_path, "--request-memory-mib=512")
    assert (configuration.settings, configuration.limits) == (DEFAULTS, Limits())


def test_buffers_follow_the_memory_limit(tmp_path: Path) -> None:
    settings = configured(tmp_path, memory_limit=300 << 20).settings
    assert (settings.memory_limit_bytes, settings.request_memory_bytes) == (300 << 20, 100 << 20)
    assert settings.tuning == tuning_for(300 << 20) != DEFAULTS.tuning


def test_automatic_defragmentation_can_be_turned_off(tmp_path: Path) -> None:
    assert configured(tmp_path, "--request-memory-mib=512").settings.auto_defragment
    assert not configured(tmp_path, "--no-auto-defragment").settings.auto_defragment


def test_snapshot_threshold_that_equals_the_default_still_counts_as_set(tmp_path: Path) -> None:
    assert configured(tmp_path).settings.snapshot_wal_bytes is None
    assert configured(tmp_path, "--snapshot-wal-mib=64").settings.snapshot_wal_bytes == 64 << 20


def test_values_are_converted_to_seconds_and_bytes(tmp_path: Path) -> None:
    options = "--heartbeat-ms=100 --election-timeout-ms=300 --log-tail-mib=3 --request-timeout-ms=2500 --no-console"
    configuration = configured(tmp_path, f"{options} --request-memory-mib=64")
    assert configuration.limits == Limits(request_seconds=2.5)
    assert configuration.settings == replace(
        DEFAULTS,
        election_timeout_seconds=0.3,
        log_tail_bytes=3 << 20,
        admission_seconds=2.0,
        console=False,
        request_memory_bytes=64 << 20,
    )


def test_urls_may_be_given_as_host_and_port(tmp_path: Path) -> None:
    settings = configured(tmp_path, "--peer-url=a:1 --client-url=a:2 --peers=b:1,https://c:1 --peers=d:1").settings
    assert (settings.peer_url, settings.client_url) == ("http://a:1", "http://a:2")
    assert settings.further_peers == ("http://b:1", "https://c:1", "http://d:1")
