"""Upgrades the charts of 0.4.0, whose default images were on Docker Hub, with real Helm. No operator runs."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.charts.rendering import CLUSTER, OPERATOR, Helm
from tests.support.releases import V0_4_0, extract

from oarlock import __version__
from oarlock_operator import names
from oarlock_operator.controller import observe
from oarlock_operator.resources.statefulset import build_statefulset, build_template

FORMER = {"oarlock/operator", "oarlock/node"}
LOCAL = {f"localhost/{repository}" for repository in FORMER}
WARNING = "WARNING: This release keeps the repository"
UPGRADES = ((), ("--reuse-values",), ("--reset-then-reuse-values",))
NO_CRDS, VOLUME = "--set=crds.install=false", "--set=backupVolume.size=1Gi"


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("released")
    extract(V0_4_0, directory, "charts")
    return directory / "charts"


@pytest.fixture
def helm(server: ApiServer, real: Port) -> Iterator[Helm]:
    helm = Helm(server.kubeconfig, real.namespace)
    yield helm
    helm("uninstall", "db")


def images(helm: Helm) -> set[str]:
    """Returns the images in the release's objects, including its test Pod."""
    text = helm("get", "manifest", "db") + helm("get", "hooks", "db")
    return set(re.findall(r'(?:image|value): "([\w.:/]+/(?:node|operator)[:@][\w.:]+)"', text))


def repositories(helm: Helm) -> set[str]:
    return {image.rpartition(":")[0] for image in images(helm)}


@pytest.mark.parametrize("flags", UPGRADES, ids=str)
def test_operator_keeps_its_repositories_until_the_values_name_others(
    helm: Helm, released: Path, flags: tuple[str, ...]
) -> None:
    helm("install", "db", released / OPERATOR.name, NO_CRDS)
    notes = helm("upgrade", "db", OPERATOR, NO_CRDS, *flags)
    assert (repositories(helm), notes.count(WARNING)) == (FORMER, 2)
    helm("upgrade", "db", OPERATOR, NO_CRDS, *flags, "--set-string=image.tag=9,nodeImage.tag=9")
    assert images(helm) == {f"{repository}:9" for repository in FORMER}
    chosen = "--set=image.repository=localhost/oarlock/operator,nodeImage.repository=localhost/oarlock/node"
    assert WARNING not in helm("upgrade", "db", OPERATOR, NO_CRDS, *flags, chosen)
    assert repositories(helm) == LOCAL
    helm("rollback", "db", 1)
    assert repositories(helm) == FORMER


def test_operator_keeps_a_registry_with_a_port_and_a_digest(helm: Helm, released: Path) -> None:
    values = f"image.repository=r:5000/operator,image.digest=sha256:{'0' * 64},nodeImage.repository=r:5000/node"
    helm("install", "db", released / OPERATOR.name, NO_CRDS, f"--set={values}")
    assert WARNING in helm("upgrade", "db", OPERATOR, NO_CRDS, "--set-string=image.tag=9")
    assert images(helm) == {"r:5000/operator:9", f"r:5000/node:{__version__}"}


@pytest.mark.parametrize(("chart", "value"), [(OPERATOR, NO_CRDS), (CLUSTER, VOLUME)], ids=["operator", "cluster"])
def test_new_installation_uses_local_images_and_keeps_them(helm: Helm, chart: Path, value: str) -> None:
    for command in (("install",), ("upgrade",), ("upgrade", "--set-string=image.tag=9")):
        assert WARNING not in helm(*command, "db", chart, value)
        assert repositories(helm) == (LOCAL if chart == OPERATOR else {"localhost/oarlock/node"})


@pytest.mark.parametrize(("flags", "tag"), [((), ""), ((), "8"), (("--reuse-values",), "8")], ids=str)
def test_cluster_and_its_job_keep_their_repository_until_the_values_name_another(
    helm: Helm, released: Path, flags: tuple[str, ...], tag: str
) -> None:
    values = (VOLUME, f"--set-string=image.tag={tag}")
    helm("install", "db", released / CLUSTER.name, *values)
    for _ in range(2):  # The second upgrade starts from the current chart.
        assert WARNING in helm("upgrade", "db", CLUSTER, *flags, *values)
        assert images(helm) == {f"oarlock/node:{tag or __version__}"}
    helm("upgrade", "db", CLUSTER, *flags, VOLUME, "--set-string=image.tag=9")
    assert images(helm) == {"oarlock/node:9"}
    assert WARNING not in helm("upgrade", "db", CLUSTER, *flags, "--set=image.repository=localhost/oarlock/node")
    assert repositories(helm) == {"localhost/oarlock/node"}


def test_cluster_that_had_its_own_repository_never_gets_the_former_default(helm: Helm, released: Path) -> None:
    helm("install", "db", released / CLUSTER.name, "--set=image.repository=r:5000/node")
    helm("upgrade", "db", CLUSTER, "--reuse-values")
    helm("upgrade", "db", CLUSTER, "--reset-values")
    assert repositories(helm) == {"localhost/oarlock/node"}


async def test_first_tag_of_a_cluster_keeps_the_repository_that_the_operator_chose(helm: Helm, real: Port) -> None:
    helm("install", "db", CLUSTER)
    cluster = observe.parse_cluster(await real.kube.get(names.API_VERSION, names.KIND, real.namespace, "db"))
    await real.kube.apply(build_statefulset(cluster, 3, build_template(cluster, "r:5000/node:8"), None))
    assert WARNING in helm("upgrade", "db", CLUSTER, "--set-string=image.tag=9")
    assert images(helm) == {"r:5000/node:9"}
