"""OpenShift's admission rules, dual-stack Services and uninstalling, against the real API server."""

import json
import pathlib
from types import SimpleNamespace

import httpx
import pytest
import yaml
from tests.apiserver.conftest import ROOT, Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import DEFAULT, MERGE, asking, assert_accepted, first_pod, requests
from tests.charts.rendering import CLUSTER, OPERATOR, manifests, template
from tests.e2e.cluster import until
from tests.e2e.shell import Shell
from tests.support import openshift
from tools.render import NAMESPACE, UNINSTALL

from oarlock_operator import names
from oarlock_operator.controller import observe
from oarlock_operator.resources import services
from oarlock_operator.resources.common import covers

pytestmark = pytest.mark.long


OPENSHIFT = ("--api-versions", "security.openshift.io/v1")


@pytest.fixture
def shell(server: ApiServer, tmp_path: pathlib.Path) -> Shell:
    return Shell(SimpleNamespace(binaries=server.binaries, kubeconfig=server.kubeconfig), tmp_path)


def apply(shell: Shell, tmp_path: pathlib.Path, text: str) -> None:
    (tmp_path / "applied.yaml").write_text(text)
    shell.check(f"kubectl apply --server-side --validate=false -f {tmp_path}/applied.yaml")


@pytest.fixture
def assigning(server: ApiServer, real: Port, shell: Shell, tmp_path: pathlib.Path) -> Port:
    """A namespace that assigns user ids."""
    apply(shell, tmp_path, yaml.safe_dump_all(openshift.policies()))
    label = {"metadata": {"labels": {openshift.LABEL: ""}}}
    server.http.patch(f"/api/v1/namespaces/{real.namespace}", json=label, headers=MERGE).raise_for_status()

    def send(**security: int) -> httpx.Response:
        pod = openshift.probe(real.namespace, **security)
        return server.http.post(f"/api/v1/namespaces/{real.namespace}/pods?dryRun=All", json=pod)

    until("the policies are active", lambda: str(openshift.USER) in send().text and send(runAsUser=1).is_error, 60)
    return real


async def test_members_of_a_new_cluster_get_the_user_that_the_namespace_assigns(assigning: Port) -> None:
    pod = await first_pod(assigning)
    security = pod["spec"]["securityContext"]
    assert (security["runAsUser"], security["fsGroup"], security["runAsNonRoot"]) == (*[openshift.USER] * 2, True)
    assert requests(pod) == DEFAULT


async def test_members_get_the_default_fs_group_where_no_user_is_assigned(real: Port) -> None:
    assert (await first_pod(real))["spec"]["securityContext"]["fsGroup"] == 65532


def test_the_pods_of_the_charts_and_of_install_yaml_accept_an_assigned_user(server: ApiServer, assigning: Port) -> None:
    rendered = [
        *yaml.load_all((ROOT / "manifests/install.yaml").read_text(), yaml.CSafeLoader),
        *manifests(OPERATOR).values(),
        *manifests(CLUSTER, *OPENSHIFT).values(),
        *manifests(CLUSTER, pod={"securityContext": {}}).values(),
    ]
    workloads = [one for one in rendered if one["kind"] in ("Deployment", "Pod")]
    assert len(workloads) == 5
    for one in workloads:
        assert_accepted(server, {**one, "metadata": {**one["metadata"], "namespace": assigning.namespace}})


@pytest.mark.parametrize(("flags", "allowed"), [((), False), (OPENSHIFT, True)], ids=["default", "OpenShift"])
def test_the_role_may_adopt_a_secret_where_owner_references_are_enforced(
    server: ApiServer, real: Port, shell: Shell, tmp_path: pathlib.Path, flags: tuple[str, ...], allowed: bool
) -> None:
    where, values = real.namespace, {"watchNamespace": real.namespace, "rbac__readNodes": False}
    apply(shell, tmp_path, template(OPERATOR, "-s", "templates/rbac.yaml", *flags, namespace=where, **values))
    secrets = f"/api/v1/namespaces/{where}/secrets"
    server.make(secrets, {"metadata": {"name": "restored"}})
    operator = {"Impersonate-User": f"system:serviceaccount:{where}:op-oarlock-operator"}
    until("the role is active", lambda: server.http.get(f"{secrets}/restored", headers=operator).is_success, 60)
    owned = {"metadata": {"ownerReferences": [names.owner("demo", "uid")]}}
    response = server.http.patch(f"{secrets}/restored", content=json.dumps(owned), headers=MERGE | operator)
    assert response.is_success is allowed, response.text


async def test_services_change_to_dual_stack_and_back(real: Port) -> None:
    for policy, families in ((None, ["IPv4"]), ("PreferDualStack", ["IPv4", "IPv6"]), ("SingleStack", ["IPv4"])):
        shape = {"ipFamilyPolicy": policy} if policy else {}
        cluster = observe.parse_cluster(await real.kube.apply(asking(real, service={**shape, "perPod": shape})))
        wanted = [services.build_client_service(cluster), services.build_peers_service(cluster)]
        for service in (*wanted, *services.build_pod_services(cluster, [0])):
            live = await real.kube.apply(service)
            assert (live["spec"]["ipFamilies"], covers(live, service)) == (families, True)


async def test_the_documented_command_removes_only_the_operator(
    server: ApiServer, real: Port, shell: Shell, tmp_path: pathlib.Path
) -> None:
    install = (ROOT / "manifests/install.yaml").read_text()
    assert UNINSTALL in install
    assert UNINSTALL in (ROOT / "docs/run/kubernetes.md").read_text()
    objects = list(yaml.load_all(install, yaml.CSafeLoader))
    definitions = [one for one in objects if one["kind"] == "CustomResourceDefinition"]
    for one in definitions:  # They exist already, and only need the labels that the command could select.
        path = f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{one['metadata']['name']}"
        server.http.patch(path, json={"metadata": one["metadata"]}, headers=MERGE).raise_for_status()
    apply(shell, tmp_path, yaml.safe_dump_all(one for one in objects if one not in definitions))
    cluster = await real.kube.apply(asking(real))
    shell.check(UNINSTALL)
    left = shell.run(f"kubectl get -f {ROOT}/manifests/install.yaml --ignore-not-found -o name").stdout.split()
    kept = [f"customresourcedefinition.apiextensions.k8s.io/{one['metadata']['name']}" for one in definitions]
    assert sorted(left) == sorted([f"namespace/{NAMESPACE}", *kept])
    assert await real.kube.get(names.API_VERSION, names.KIND, real.namespace, "demo") == cluster
