"""Builds and publishes a release. See docs/development/releasing.md. Standard library only.

* Everything is built from a copy of the sources in which the default images are those in the given registry.
* Nothing is pushed unless the tag names this version and this commit, and every image has been built and started.
"""

import argparse
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tools.images.build import NAMES, ROOT, SOURCES
from tools.programs import helm
from tools.versions import VERSION

DIST = ROOT / "dist"
PLATFORMS = ("linux/amd64", "linux/arm64")
CHARTS = ("charts/oarlock-operator", "charts/oarlock-cluster")
MANIFEST = "manifests/install.yaml"
PATHS_WITH_IMAGES = (*CHARTS, MANIFEST, "operator/oarlock_operator/settings.py")
DEFAULT_IMAGE = re.compile(r"\b(?:localhost|REGISTRY)/(oarlock/(?:node|operator))\b")
CHECKSUMS = "SHA256SUMS"


class ReleaseError(Exception):
    """The release cannot be made. The message gives the cause and the remedy."""


def run(*command: object, cwd: Path = ROOT) -> str:
    """Returns the command's standard output. Its error output goes to the terminal."""
    return subprocess.check_output([str(part) for part in command], cwd=cwd, text=True)


def parse_registry(text: str) -> str:
    """Returns the registry in lower case, because an owner's name can have capitals and an image's name cannot."""
    if not re.fullmatch(r"[a-z0-9][a-z0-9.-]*(:[0-9]+)?(/[a-z0-9]+(([._]|-+)[a-z0-9]+)*)*", text.lower()):
        raise ReleaseError(f"{text!r} is not a registry. Set REGISTRY=HOST/OWNER, without a scheme or a final slash.")
    return text.lower()


def check_tag(tag: str, checkout: Path) -> None:
    """Raises ReleaseError unless the checkout is exactly the tagged release."""
    if tag != f"v{VERSION}":
        raise ReleaseError(f"The tag {tag!r} does not match node/oarlock/version.py. Use the tag v{VERSION}.")
    if tag not in run("git", "tag", "--points-at", "HEAD", cwd=checkout).split():
        raise ReleaseError(f"This commit does not have the tag {tag}. Create the tag, or check it out.")
    if run("git", "status", "--porcelain", "--untracked-files=no", cwd=checkout):
        raise ReleaseError("The checkout has uncommitted changes, which the tag does not cover. Stash them.")
    if f"\n## {VERSION}\n\nReleased on " not in (checkout / "CHANGELOG.md").read_text():
        raise ReleaseError(f'CHANGELOG.md has no date for {VERSION}. Begin its section with "Released on DATE".')


def copy_sources(registry: str, sources: Path) -> None:
    """Copies the tracked sources, and moves their default images from localhost to the registry."""
    for name in run("git", "ls-files", "-z", *SOURCES, *PATHS_WITH_IMAGES).split("\0")[:-1]:
        copy = sources / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, copy)
        if name.startswith(PATHS_WITH_IMAGES):
            copy.write_text(DEFAULT_IMAGE.sub(rf"{registry}/\1", copy.read_text()))


def build_files(sources: Path, output: Path) -> None:
    """Replaces the content of `output` with the wheels, the charts, install.yaml and their checksums."""
    if output.exists():
        shutil.rmtree(output)
    for project in (sources, sources / "node"):  # The second project is oarlock-client.
        run(sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={output}", cwd=project)
    run(helm.path(), "package", *CHARTS, f"--destination={output}", cwd=sources)
    shutil.copy(sources / MANIFEST, output)
    write_checksums(output)


def write_checksums(output: Path) -> None:
    files = sorted(file for file in output.iterdir() if file.name != CHECKSUMS)
    lines = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files]
    (output / CHECKSUMS).write_text("".join(lines))


def push_images(registry: str, sources: Path) -> list[str]:
    """Builds, starts and pushes the images. Returns their references, with digests."""
    images = {target: f"{registry}/oarlock/{target}:{VERSION}" for target in NAMES}

    def build(target: str, *options: str) -> None:
        run("docker", "buildx", "build", f"--target={target}", f"--tag={images[target]}", *options, sources)

    for target, image in images.items():
        for platform in PLATFORMS:
            build(target, f"--platform={platform}", "--load")
            run("docker", "run", "--rm", "--pull=never", f"--platform={platform}", image, "--version")
    references, metadata = [], sources / "metadata.json"
    for target, image in images.items():
        build(target, f"--platform={','.join(PLATFORMS)}", "--push", f"--metadata-file={metadata}")
        references.append(f"{image}@{json.loads(metadata.read_text())['containerimage.digest']}")
    return references


def publish(registry: str, sources: Path, output: Path) -> None:
    """Pushes the images before the charts, so that a chart never names a missing image."""
    (output / "images.txt").write_text("".join(f"{image}\n" for image in push_images(registry, sources)))
    write_checksums(output)
    for chart in sorted(output.glob("*.tgz")):
        run(helm.path(), "push", chart, f"oci://{registry}/charts")


def main() -> None:
    parser = argparse.ArgumentParser(description="Builds the files of a release in dist/.")
    parser.add_argument("registry", help="the registry of the images and charts, as HOST/OWNER")
    parser.add_argument("--publish", metavar="TAG", help="also push the images and charts of this Git tag")
    arguments = parser.parse_args()
    registry = parse_registry(arguments.registry)
    if arguments.publish is not None:
        check_tag(arguments.publish, ROOT)
    with tempfile.TemporaryDirectory() as directory:
        sources = Path(directory)
        copy_sources(registry, sources)
        build_files(sources, DIST)
        if arguments.publish is not None:
            publish(registry, sources, DIST)
    print((DIST / CHECKSUMS).read_text(), end="")


if __name__ == "__main__":
    try:
        main()
    except (ReleaseError, helm.HelmUnavailable, subprocess.CalledProcessError, FileNotFoundError) as error:
        sys.exit(str(error))
