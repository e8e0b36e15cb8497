"""The files of a release name the published images, and only a matching tag can be published."""

import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from tests.charts.rendering import template
from tools import release

from oarlock import __version__

NODE, OPERATOR = (f"registry.example/some-owner/oarlock/{target}:{__version__}" for target in ("node", "operator"))


def images_in(text: str) -> set[str]:
    return set(re.findall(r"[\w./-]*oarlock/(?:node|operator):[\w.]+", text))


def test_released_files_name_the_published_images_and_have_checksums(tmp_path: Path) -> None:
    sources, output = tmp_path / "sources", tmp_path / "dist"
    output.mkdir()
    (output / "earlier-release.tgz").touch()
    release.copy_sources(release.parse_registry("registry.example/Some-Owner"), sources)
    release.build_files(sources, output)
    operator, cluster = (output / f"oarlock-{name}-{__version__}.tgz" for name in ("operator", "cluster"))
    wheel, manifest = output / f"oarlock-{__version__}-py3-none-any.whl", output / "install.yaml"

    assert images_in(manifest.read_text()) == images_in(template(operator)) == {NODE, OPERATOR}
    with tarfile.open(cluster) as chart:
        (tmp_path / "values.yaml").write_bytes(chart.extractfile("oarlock-cluster/examples/production.yaml").read())
    for flags in ((), (f"--set=image.tag={__version__}",), ("-f", tmp_path / "values.yaml")):
        assert images_in(template(cluster, *flags)) == {NODE}
    command = [sys.executable, "-c", "from oarlock_operator.settings import Settings; print(Settings())"]
    assert images_in(subprocess.check_output(command, env={"PYTHONPATH": str(wheel)}, text=True)) == {NODE, OPERATOR}

    for name in ("charts/oarlock-operator", "charts/oarlock-cluster"):
        texts = [file.read_text() for file in (sources / name).rglob("*") if file.is_file()]
        assert not any("localhost/oarlock/" in text for text in texts)
        assert any('"oarlock/node"' in text for text in texts), "an upgrade must still recognize the former default"

    checked = release.run("sha256sum", "--check", "SHA256SUMS", cwd=output).splitlines()
    files = operator, cluster, wheel, output / f"oarlock_client-{__version__}-py3-none-any.whl", manifest
    assert {line.partition(":")[0] for line in checked} == {file.name for file in files}


@pytest.mark.parametrize("text", ["", "https://registry.example", "registry.example/", "registry.example/a b"])
def test_invalid_registry_is_rejected(text: str) -> None:
    with pytest.raises(release.ReleaseError, match="REGISTRY=HOST/OWNER"):
        release.parse_registry(text)


def test_only_a_tagged_and_dated_commit_of_this_version_can_be_published(tmp_path: Path) -> None:
    tag, changelog = f"v{__version__}", tmp_path / "CHANGELOG.md"

    def git(*arguments: str) -> None:
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        release.run("env", "GIT_CONFIG_GLOBAL=/dev/null", "git", *identity, *arguments, cwd=tmp_path)

    def assert_rejected(name: str, message: str) -> None:
        with pytest.raises(release.ReleaseError, match=message):
            release.check_tag(name, tmp_path)

    changelog.write_text(f"# Changelog\n\n## {__version__}\n\nUnreleased.\n\n## 0.0.1\n\nReleased on 2026-01-01.\n")
    for command in (("init",), ("add", "."), ("commit", "-m", "Prepare"), ("tag", tag), ("tag", "v0.0.1")):
        git(*command)
    assert_rejected("v0.0.1", "does not match")
    assert_rejected(tag, "has no date")
    changelog.write_text(changelog.read_text().replace("Unreleased", "Released on 2026-02-01"))
    assert_rejected(tag, "uncommitted changes")
    git("commit", "-am", "Release")
    assert_rejected(tag, "does not have the tag")
    git("tag", "--force", tag)
    release.check_tag(tag, tmp_path)
