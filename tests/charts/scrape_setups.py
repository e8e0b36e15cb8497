"""Runs one Prometheus with every documented scrape configuration, each with a namespace of its own.

Only the intervals and the addresses are replaced. Static targets with the labels of Kubernetes' service discovery stand
in for the Pods, whose templates are the real ones. The Prometheus Operator does not run, so `_translate` turns the
charts' monitors into jobs.
"""

import contextlib
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import yaml
from prometheus_client import start_http_server
from tests.charts.rendering import CLUSTER, OPERATOR, ROOT, Object, manifests
from tests.e2e.prometheus import Prometheus, serving
from tests.operator.builders import world
from tests.support import manual
from tests.support.process_cluster import free_ports

from oarlock_operator.api.spec import Spec
from oarlock_operator.archiver.deployment import build_deployment
from oarlock_operator.label_selectors import selects
from oarlock_operator.metrics import Metrics
from oarlock_operator.resources.statefulset import build_template
from oarlock_operator.state.tls_stage import TlsStage

NAME = "orders"
MEMBERS = (f"{NAME}-1", f"{NAME}-2", f"{NAME}-3")
META = "__meta_kubernetes_"


@dataclass(frozen=True)
class Setup:
    namespace: str
    cluster: str = NAME
    has_archiver: bool = True
    has_operator: bool = True


HOSTS = Setup("production", has_operator=False)
COMPOSE = Setup("compose", "oarlock", has_archiver=False, has_operator=False)
POD_JOB = Setup("pod-job")
OPERATOR_CHART = Setup("operator-chart")
BOTH_CHARTS = Setup("both-charts")  # The cluster's chart has a PodMonitor too.
CLUSTER_CHART = Setup("cluster-chart", has_operator=False)  # Prometheus reads only the cluster's namespace.
KUBERNETES = (POD_JOB, OPERATOR_CHART, BOTH_CHARTS, CLUSTER_CHART)
SETUPS = (HOSTS, COMPOSE, *KUBERNETES)


@dataclass(frozen=True)
class Pod:
    namespace: str
    name: str
    template: Object
    addresses: Mapping[int, str]  # The address of the process that serves each container port.
    phase: str = "Running"

    def targets(self) -> Iterator[Object]:
        """Yields a target for each container port, as Prometheus discovers it."""
        labels = {"namespace": self.namespace, "pod_name": self.name, "pod_phase": self.phase}
        for kind in ("label", "annotation"):
            for key, value in self.template["metadata"].get(f"{kind}s", {}).items():
                labels[re.sub(r"\W", "_", f"pod_{kind}_{key}")] = value
        for container in self.template["spec"]["containers"]:
            for port in container.get("ports", ()):
                own = labels | {"pod_container_name": container["name"], "pod_container_port_name": port["name"]}
                address = self.addresses.get(port["containerPort"]) or f"127.0.0.1:{free_ports(1)[0]}"
                yield {"targets": [address], "labels": {META + key: value for key, value in own.items()}}


def _documented(heading: str) -> str:
    (block,) = manual.code_blocks(manual.sections(manual.page("run/monitor.md"))[heading], "yaml")
    return block


def _static_job(configuration: str, members: Sequence[str], archiver: str) -> Object:
    addresses = {"2381": iter(members), "2382": iter([archiver])}
    (job,) = yaml.safe_load(configuration)["scrape_configs"]
    for group in job["static_configs"]:
        group["targets"] = [next(addresses[target.partition(":")[2]]) for target in group["targets"]]
    return job | {"scrape_interval": "1s"}


def _translate(monitor: Object, namespace: str, pods: Sequence[Pod]) -> Object:
    """Returns the job that the Prometheus Operator generates. The operator's Service has the labels of its Pod."""
    spec, meta = monitor["spec"], monitor["metadata"]
    (endpoint,) = spec.get("podMetricsEndpoints") or spec["endpoints"]
    assert endpoint.keys() <= {"port", "path", "relabelings", "tlsConfig", "honorLabels"}
    selected = [
        pod
        for pod in pods
        if selects(spec["selector"], pod.template["metadata"]["labels"])
        and (spec.get("namespaceSelector") == {"any": True} or pod.namespace == meta["namespace"])
    ]
    rules = [
        {"sourceLabels": [f"{META}pod_phase"], "regex": "Failed|Succeeded", "action": "drop"},
        {"sourceLabels": [f"{META}pod_container_port_name"], "regex": endpoint["port"], "action": "keep"},
        {"sourceLabels": [f"{META}namespace"], "targetLabel": "namespace"},
        {"sourceLabels": [f"{META}pod_name"], "targetLabel": "pod"},
        *endpoint.get("relabelings", ()),
    ]
    return {
        "job_name": f"{namespace}/{meta['name']}",
        "honor_labels": endpoint.get("honorLabels", False),
        "metrics_path": endpoint["path"],
        "tls_config": {"insecure_skip_verify": endpoint.get("tlsConfig", {}).get("insecureSkipVerify", False)},
        "static_configs": [target for pod in selected for target in pod.targets()],
        "relabel_configs": [{key.replace("Label", "_label"): value for key, value in rule.items()} for rule in rules],
    }


def _kubernetes_jobs(setup: Setup, members: Sequence[str], archiver: str, operator: str) -> list[Object]:
    """The first member has `spec.tls.opsPort`, and the others have the default, as during a rolling update."""
    namespace = setup.namespace
    made = manifests(
        CLUSTER,
        release=NAME,
        namespace=namespace,
        archive={"destination": {"s3": {"bucket": "backups"}}},
        metrics__podMonitor="Always" if setup in (BOTH_CHARTS, CLUSTER_CHART) else "Never",
    )
    mode = "Always" if setup.has_operator else "Never"
    made |= manifests(OPERATOR, metrics__podMonitor=mode, metrics__serviceMonitor=mode)
    spec = made[f"RaftCluster/{NAME}"]["spec"]
    cluster = replace(world().cluster, name=NAME, namespace=namespace, spec=Spec.model_validate(spec))
    encrypted = replace(cluster, spec=Spec.model_validate(spec | {"tls": spec.get("tls", {}) | {"opsPort": True}}))
    template = build_deployment(replace(world(), cluster=cluster), "a:1", "", {}, None)["spec"]["template"]
    pods = [
        *(
            Pod(namespace, name, build_template(owner, "a:1", TlsStage.REQUIRED).body, {2381: address})
            for name, owner, address in zip(MEMBERS, (encrypted, cluster, cluster), members, strict=True)
        ),
        Pod(namespace, f"{NAME}-archiver-5d9c7-x2k4p", template, {2382: archiver}),
        Pod(namespace, f"{NAME}-archiver-5d9c7-b7w9z", template, {}, phase="Failed"),  # It has been evicted.
        Pod(
            "ns", f"operator-{namespace}", made["Deployment/op-oarlock-operator"]["spec"]["template"], {8080: operator}
        ),
    ]
    if setup != POD_JOB:
        return [_translate(one, namespace, pods) for one in made.values() if one["kind"].endswith("Monitor")]
    (job,) = yaml.safe_load(_documented("Scrape without the Prometheus Operator"))
    assert job.pop("kubernetes_sd_configs") == [{"role": "pod"}]
    targets = [target for pod in pods for target in pod.targets()]
    return [job | {"job_name": namespace, "static_configs": targets}]  # Compose's job has the documented name.


@contextlib.contextmanager
def _exporting_operator_metrics(namespace: str) -> Iterator[str]:
    """Serves the operator's registry with made-up values. tests/e2e/test_metrics.py scrapes a running operator."""
    metrics = Metrics()
    metrics.initialize_cluster(namespace, NAME)
    metrics.set_available(namespace, NAME, is_available=True)
    metrics.desired_members.labels(namespace, NAME).set(len(MEMBERS))

    def reconcile() -> float:
        metrics.duration.labels(namespace, NAME).observe(0.1)
        return 1

    metrics.seen.labels(namespace, NAME).set_function(reconcile)
    server, _ = start_http_server(0, "127.0.0.1", metrics.registry)
    with server:
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def scraping_every_setup(directory: Path, members: Sequence[str], archiver: str) -> Iterator[Prometheus]:
    """`members` has the metrics addresses of `MEMBERS`, which must accept both HTTP and HTTPS."""
    with contextlib.ExitStack() as stack:
        static = (_documented("Scrape members on hosts"), (ROOT / "examples/compose/prometheus.yml").read_text())
        jobs = [_static_job(configuration, members, archiver) for configuration in static]
        for setup in KUBERNETES:
            operator = stack.enter_context(_exporting_operator_metrics(setup.namespace))
            jobs += _kubernetes_jobs(setup, members, archiver, operator)
        yield stack.enter_context(serving(directory, {"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}))
