"""The end-to-end tests use an existing cluster only if it is named explicitly and has no Oarlock installation."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.apiserver.conftest import ROOT
from tests.apiserver.server import ApiServer
from tests.e2e.existing import ExistingKubernetes, Refused

SMOKE = "tests/e2e/test_smoke.py"


def connect(server: ApiServer, state: Path, context: str = "") -> ExistingKubernetes:
    context = context or yaml.safe_load(server.kubeconfig.read_text())["contexts"][0]["name"]
    return ExistingKubernetes(str(server.kubeconfig), context, [str(server.binaries / "kt"), "kubectl"], state)


@pytest.mark.parametrize(
    "command",
    [
        "create clusterrole oarlock-operator --verb=get --resource=pods",
        "create deployment other --image=localhost/none",
    ],
)
def test_part_of_an_installation_is_refused_and_left_alone(own: ApiServer, tmp_path: Path, command: str) -> None:
    kube, thing = connect(own, tmp_path), command.split()[1:3]
    assert kube.list_oarlock_objects() == []
    kube.kubectl(*command.split())
    if thing[0] == "deployment":
        kube.kubectl("label", *thing, "app.kubernetes.io/name=oarlock-operator")
    with pytest.raises(Refused, match="/".join(thing).replace("/", ".*/")), kube.reserved():
        pass
    assert kube.find("namespace", kube.namespace) is None
    kube.kubectl("delete", *thing)  # This fails if the object is gone.


def test_cluster_with_the_definitions_is_refused(server: ApiServer, tmp_path: Path) -> None:
    with pytest.raises(Refused, match=r"raftclusters\.oarlock\.dev"), connect(server, tmp_path).reserved():
        pass


def test_unknown_context_does_not_fall_back_to_the_current_one(server: ApiServer, tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="misspelled"):
        connect(server, tmp_path, "misspelled").list_oarlock_objects()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((SMOKE, "--kubeconfig=", "--context={context}"), "needs both"),
        ((SMOKE, "--kubeconfig={file}"), "needs both"),
        (("tests/e2e/test_image.py", "--kubeconfig={file}", "--context={context}"), "Only test_smoke.py"),
    ],
)
def test_run_stops_without_a_file_and_a_context_or_with_other_tests(
    server: ApiServer, tmp_path: Path, arguments: tuple[str, ...], message: str
) -> None:
    options = [part.format(file=server.kubeconfig, context=connect(server, tmp_path).context) for part in arguments]
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/run", *options]
    environment = {**os.environ, "KUBECONFIG": str(server.kubeconfig)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert (done.returncode, message in done.stdout + done.stderr) == (pytest.ExitCode.USAGE_ERROR, True), done.stdout
