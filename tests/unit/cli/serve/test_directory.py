"""A data directory that others may write to: what is in it stays closed, and the log says what to do."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.support.in_process_member import running_member

from oarlock.cli.serve.preflight import check_directory


@pytest.mark.parametrize(("mode", "warns"), [(0o777, True), (0o702, True), (0o1777, False), (0o755, False), (0, False)])
def test_world_writable_data_directory_logs_a_warning(tmp_path: Path, mode: int, warns: bool) -> None:
    tmp_path.chmod(mode)
    with capture_logs() as lines:
        check_directory(tmp_path)
        check_directory(tmp_path / "new")
    assert [line["remedy"] for line in lines] == [f"chmod o-w {tmp_path}"] * warns
    tmp_path.chmod(0o700)


async def test_data_directory_contents_are_accessible_only_to_the_owner(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    directory.mkdir()
    directory.chmod(0o777)
    async with running_member(directory) as member:
        await member.client.put("/v1/kv/a", content=b"secret")
        await member.peer.post("/admin/snapshot")
        found = list(directory.rglob("*"))
        assert {"identity", "wal", "snapshots", "state"} <= {path.name for path in found}
        for path in found:
            assert path.stat().st_mode & 0o077 == 0 or path.parent != directory, path
