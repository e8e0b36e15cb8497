"""Checks which commands `make kind` runs. Scripts that record their arguments replace the four programs."""

from pathlib import Path

import pytest
from tools.laptop import commands, kind
from tools.versions import VERSION

RECORDER = """#!/bin/sh
echo "${0##*/} $* $HELM_KUBEAPISERVER" >> "${0%/*}/log"
case "$1" in
  get) echo "$CLUSTERS" ;;
  image) echo "sha256:$IMAGE_ID" ;;
  "$FAILING") exit 3 ;;
esac
"""


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in commands.INSTALLATION:
        (tmp_path / name).write_text(RECORDER)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(kind, "KUBECONFIG", tmp_path / "build/kubeconfig")
    return tmp_path / "log"


@pytest.mark.parametrize(("clusters", "verb"), [(f"kind\n{kind.NAME}-2", "create"), (f"kind\n{kind.NAME}", "export")])
def test_every_command_names_its_own_cluster(
    log: Path, monkeypatch: pytest.MonkeyPatch, clusters: str, verb: str
) -> None:
    monkeypatch.setenv("CLUSTERS", clusters)
    monkeypatch.setenv("HELM_KUBEAPISERVER", "another-server")
    kind.main([])
    _, start, *others = log.read_text().splitlines()
    assert start.startswith(f"kind {verb} ")
    assert f"--name {kind.NAME} --kubeconfig {kind.KUBECONFIG} " in start
    allowed = (
        "docker ",
        f"kind load docker-image --name {kind.NAME} ",
        f"helm --kubeconfig {kind.KUBECONFIG} --kube-context kind-{kind.NAME} ",
        f"kubectl --kubeconfig {kind.KUBECONFIG} --context kind-{kind.NAME} ",
    )
    assert [line for line in others if not line.startswith(allowed) or "another-server" in line] == []


def test_helm_gets_the_loaded_tags_which_derive_from_the_image_ids(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IMAGE_ID", "0123456789abcdef")
    kind.main([])
    tag = f"{VERSION}-0123456789ab"
    assert f"image.tag={tag},nodeImage.tag={tag} " in log.read_text()
    for image in ("localhost/oarlock/node", "localhost/oarlock/operator"):
        assert f"--name {kind.NAME} {image}:{VERSION} {image}:{tag} " in log.read_text()


def test_missing_programs_are_named_before_anything_runs(log: Path) -> None:
    for name in ("kubectl", "helm"):
        log.with_name(name).unlink()
    with pytest.raises(SystemExit, match=r"PATH:\n  kubectl: https.*\n  helm: https"):
        kind.main([])
    assert not log.exists()
    kind.main(["--images-only"])
    assert log.read_text().count("kind load") == 2


def test_nothing_is_installed_after_a_failed_build(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FAILING", "build")
    with pytest.raises(SystemExit, match=r"`docker build .*` failed with exit code 3"):
        kind.main([])
    assert log.read_text().splitlines()[-1].startswith("docker build")
