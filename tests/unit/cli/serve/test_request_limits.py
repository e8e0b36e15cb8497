"""`oarlock serve` rejects request limits that the member could not honor."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from oarlock.cli.app import build_app
from oarlock.cli.output import USAGE


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--max-request-bytes=10485760 --request-memory-mib=79", "a memory budget of 80 MiB"),
        ("--max-txn-ops=16384 --request-memory-mib=127", "a memory budget of 128 MiB"),
        ("--max-txn-ops=129 --machine=shop:Shop", "do not apply to --machine"),
        ("--max-request-bytes=104857600", "16777216"),
    ],
)
def test_unusable_limits_are_rejected(tmp_path: Path, options: str, message: str) -> None:
    (tmp_path / "token").write_text("0123456789abcdef" * 2)
    files = f"--data-dir={tmp_path / 'data'}", f"--cluster-token-file={tmp_path / 'token'}"
    result = CliRunner().invoke(build_app(), ["serve", "--name=a", *files, *options.split()])
    assert (result.exit_code, message in result.stderr) == (USAGE, True), result.stderr
