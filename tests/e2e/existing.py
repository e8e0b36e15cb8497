"""Runs test_smoke.py on a Kubernetes cluster that the tests did not start.

* Every request names the given kubeconfig file and context. `KUBECONFIG` and ~/.kube are never read.
* A cluster that has any part of an Oarlock installation is refused before anything is written to it.
* Everything that the run creates is deleted afterward, also after a failure, Ctrl-C or SIGTERM.
"""

import contextlib
import json
import signal
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.e2e import operators
from tests.e2e.cluster import Kubernetes

from oarlock_operator import names

RESTRICTED = {"pod-security.kubernetes.io/enforce": "restricted"}
KINDS = "raftclusters,raftusers,raftbackups,raftbackupschedules"
READ_ELECTIONS = """
import json, pathlib
from oarlock.raft.types import EntryKind
from oarlock.storage.log_dump import scan
logs = [wal for wal in pathlib.Path("/data").rglob("wal") if wal.is_dir()]
entries = [entry for wal in logs for _, _, frame in scan(wal) for entry in frame.entries]
print(json.dumps([(entry.term, entry.data.decode()) for entry in entries if entry.kind == EntryKind.NOOP]))
"""


class Refused(Exception):
    """The tests must not use this cluster. The message gives the cause and the remedy."""


class ExistingKubernetes(Kubernetes):
    """Offers only `kubectl` and the methods that are built on it. `state` is an empty directory."""

    namespace = "oarlock-smoke"

    def __init__(self, kubeconfig: str, context: str, program: Sequence[str], state: Path) -> None:
        if not Path(kubeconfig).is_file() or not context:
            raise Refused(
                "An existing cluster needs both --kubeconfig=FILE, which must exist, and --context=NAME "
                "(KUBE_FILE and KUBE_CONTEXT with make). The default kubeconfig and context are never used."
            )
        self.kubeconfig, self.context, self.program, self.state = Path(kubeconfig).resolve(), context, program, state

    def command(self, *arguments: object) -> list[str]:
        where = [f"--kubeconfig={self.kubeconfig}", f"--context={self.context}", f"--cache-dir={self.state}"]
        return ["env", "-u", "KUBECONFIG", "KUBERC=off", *self.program, *where, *map(str, arguments)]

    def list_oarlock_objects(self) -> list[str]:
        """Returns the objects that the run would overwrite or delete, and any operator under another name."""
        definitions = self.kubectl("get", "crd", "-o", "name").split()
        found = [name for name in definitions if name.endswith(f".{names.GROUP}")]
        for query in (("-f", operators.MANIFEST), ("namespace", self.namespace), ("deploy", "-Al", operators.LABEL)):
            found += self.kubectl("get", *query, "--ignore-not-found", "-o", "name").split()
        return sorted(set(found))

    @contextlib.contextmanager
    def reserved(self) -> Iterator[None]:
        """Creates the tests' namespace. At the end, deletes it and the objects of install.yaml. Raises Refused."""
        if found := self.list_oarlock_objects():
            raise Refused(
                f"The context {self.context} already has Oarlock's objects, which the tests would overwrite and then "
                f"delete: {', '.join(found)}. Nothing was changed. Use a cluster without Oarlock."
            )
        # Of two simultaneous runs, only one can create the namespace. It is therefore deleted after the operator.
        metadata = {"name": self.namespace, "labels": RESTRICTED}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            yield
        finally:
            try:
                self._uninstall()
            finally:
                self.kubectl("delete", "namespace", self.namespace, "--timeout=120s")
                signal.signal(signal.SIGTERM, handler)

    def _uninstall(self) -> None:
        served = [kind for kind in KINDS.split(",") if self.find("crd", f"{kind}.{names.GROUP}")]
        items = self.get(",".join(served), "-A")["items"] if served else []
        if others := sorted({item["metadata"]["namespace"] for item in items} - {self.namespace}):
            raise Refused(
                f"Oarlock stays installed, because somebody created its resources in {', '.join(others)} during the "
                "run. To remove it, follow docs/run/kubernetes.md#uninstall."
            )
        if items:
            self.kubectl("delete", ",".join(served), "--all", "-n", self.namespace, "--timeout=120s")
        self.kubectl("delete", "-f", operators.MANIFEST, "--ignore-not-found", "--timeout=120s")

    def elected_by_wal(self, pod: str) -> list[tuple[int, str]]:
        """Works like `logs.elected_by_wal`, inside a running member's Pod."""
        where = ("-n", self.namespace, pod, "-c", names.MEMBER_CONTAINER)
        elections = json.loads(self.kubectl("exec", *where, "--", "python3", "-c", READ_ELECTIONS))
        return [(term, node_id) for term, node_id in elections]


class FetchedLogs:
    """Replaces `LogKeeper` where the Nodes' files are out of reach. Call `keep` before a Pod is deleted."""

    def __init__(self, kube: ExistingKubernetes) -> None:
        self._kube = kube
        self.directory = kube.state / "kept-logs"
        self.directory.mkdir()

    def keep(self) -> None:
        for namespace in (self._kube.namespace, operators.NAMESPACE):
            for pod in self._kube.get("pods", "-n", namespace, "--field-selector=status.phase=Running")["items"]:
                name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
                if "deletionTimestamp" not in pod["metadata"]:
                    text = self._kube.kubectl("logs", "-n", namespace, name)
                    (self.directory / f"{namespace}_{name}_{uid}.log").write_text(text)

    def lines(self, pod_prefix: str) -> Iterator[str]:
        for path in sorted(self.directory.glob(f"{pod_prefix}*.log")):
            yield from path.read_text().splitlines()
