"""Tests the token that the embedded members of one user share if they are given none."""

import os
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from oarlock import Error
from oarlock.embedded.local_token import load_local_token

IN_HOME = "home/.local/state/oarlock/embedded-token"


@pytest.fixture(autouse=True)
def in_temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path / f"oarlock-embedded-token-{os.geteuid()}"


def test_members_that_start_together_get_one_private_token(tmp_path: Path) -> None:
    with ThreadPoolExecutor(8) as pool:
        (token,) = set(pool.map(lambda _: load_local_token(), range(8)))
    (file,) = (tmp_path / IN_HOME).parent.iterdir()
    assert (file.read_text(), file.stat().st_mode & 0o777, len(token)) == (f"{token}\n", 0o600, 64)
    file.unlink()
    assert load_local_token() != token


def test_a_user_without_a_home_directory_uses_the_temporary_directory(tmp_path: Path, in_temporary: Path) -> None:
    (tmp_path / "home").touch()
    assert load_local_token() == load_local_token() == in_temporary.read_text().strip()


def write_readable(path: Path) -> None:
    path.write_text("a-token-that-others-can-read")
    path.chmod(0o644)


def link_to_private_file(path: Path) -> None:
    path.with_name("other").touch(0o600)
    path.with_name("other").write_text("a-file-whose-content-others-know")
    path.symlink_to("other")


@pytest.mark.parametrize("prepare", [write_readable, link_to_private_file, os.mkfifo, Path.mkdir])
def test_a_token_that_others_may_know_is_never_used(
    tmp_path: Path, in_temporary: Path, prepare: Callable[[Path], None]
) -> None:
    (tmp_path / "home").touch()
    prepare(in_temporary)
    with pytest.raises(Error, match=f"{in_temporary}: .*; pass token= or token_file="):
        load_local_token()
