"""`make kube-clean` removes nothing while something of it is in use, and then nothing but its own."""

import fcntl
import pathlib

import pytest
from tools.ci import host_capabilities
from tools.kube import footprint


@pytest.fixture(autouse=True)
def home(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    """Caches of a machine that has run both `make kube` and tests."""
    for name in ("kt/key/kt", "oarlock/image-node-1.tar", "oarlock/containers/images/layer", "oarlock/helm-v4"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    monkeypatch.setattr(footprint, "KUBERNETES_CACHE", tmp_path / "kt")
    monkeypatch.setattr(footprint, "CACHE", tmp_path / "oarlock")
    monkeypatch.setattr(footprint, "LOCKS", {tmp_path / "lock": "a Kubernetes runs"})
    monkeypatch.setattr(footprint.shutil, "which", lambda program: None)  # no network and no packages of this machine
    monkeypatch.setattr(host_capabilities, "root", lambda: None)
    return tmp_path


def test_clean_removes_nothing_while_kubernetes_is_running(home: pathlib.Path) -> None:
    (home / "lock").touch()
    before = sorted(home.rglob("*"))
    with open(home / "lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(host_capabilities.CannotRun, match="a Kubernetes runs: nothing was removed"):
            footprint.clean()
    assert sorted(home.rglob("*")) == before


def test_clean_keeps_other_test_files_in_the_same_directory(home: pathlib.Path) -> None:
    footprint.clean()
    assert sorted(home.rglob("*")) == [home / "oarlock", home / "oarlock/helm-v4"]
