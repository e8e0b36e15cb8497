"""Builds the StatefulSet `<name>`, which gives each Pod a stable name and a volume. It does not decide Raft membership.

* The Pod management policy is `Parallel`. After a full outage, all Pods must start together. If they started in order,
  they would wait for Pod 0, which cannot become ready without a quorum.
* The update strategy is `OnDelete`. The StatefulSet controller does not know about leaders and quorums, so it must not
  restart Pods.
* Immutable fields (volumeClaimTemplates, serviceName, selector) are copied from the live object.
* The probes never restart a member because of a long log replay, an unreachable peer, a lost quorum or a slow disk. The
  startup probe checks that the member has loaded its identity and opened its port. The liveness probe only checks that
  the event loop is responsive.
* The template must work with the image of the previous release, because `spec.image` may name it.
"""

import hashlib
import json
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from oarlock.base.credentials_directory import DEFAULT_DIRECTORY as CREDENTIALS_DIRECTORY

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import build_patch, with_common, with_record
from ..api.pod import PodSettings
from ..api.spec import USAGE, ClientCa, Tls
from ..quantities import evaluate_quantity
from ..state.observed import Cluster
from ..state.pod_status import KEEP_OUTPUT, find_member_container
from ..state.timing import DEFAULT_DRAIN_SECONDS, timing_of_pod
from ..state.tls_stage import TlsStage, stage_of_template
from .certificates import USER_CA_KEY
from .common import build_child, compute_hash
from .placement import spread_over_zones
from .pod_settings import apply_pod_settings, without_ids
from .recorded_defaults import NO_DEFAULTS, Defaults

USER = 65532
GRACE_SECONDS = 30
# These annotations are for a Prometheus that discovers Pods by annotation. The chart has a PodMonitor for other setups.
SCRAPE_ANNOTATIONS = {
    "prometheus.io/scrape": "true",
    "prometheus.io/port": str(names.OPS_PORT),
    "prometheus.io/path": "/metrics",
}
CERTIFICATE_DIRECTORY = "/etc/oarlock/certificate"
CLIENT_CA_DIRECTORY = "/etc/oarlock/client-ca"
USER_CA_DIRECTORY = "/etc/oarlock/user-ca"
CLIENT_CA_VOLUME, USER_CA_VOLUME, CREDENTIALS_VOLUME = "oarlock-client-ca", "oarlock-user-ca", "oarlock-credentials"
NAMESPACE_DIRECTORY = "/etc/oarlock/namespace"
"""This directory stops a member from starting in a Pod that was copied to another namespace.

The cluster token is mounted in a subdirectory that is named after the namespace for which the Pod template was created.
However, the member looks for a subdirectory named after the namespace in which its Pod actually runs. If a Pod is
copied into another namespace, the two names differ, so its member finds no token. The member then exits before it opens
its volume or contacts the original cluster."""
NAMESPACE_VARIABLE = "OARLOCK_POD_NAMESPACE"  # `spec.pod.env` cannot set names with this prefix.
EVERY_ADDRESS = "*"
"""The wildcard listen address for all IPv4 and IPv6 addresses. `[::]` would fail on a kernel without IPv6."""
DRAIN_SECONDS = 3  # delays SIGTERM, so that the Pod's removal from the Service endpoints has time to propagate


@dataclass(frozen=True, slots=True)
class Template:
    """A Pod template. `hash` covers the template as the operator rendered it, without the API server's defaults."""

    hash: str
    body: Manifest


def build_template(
    cluster: Cluster,
    default_image: str,
    stage: TlsStage = TlsStage.PLAIN,
    defaults: Defaults = NO_DEFAULTS,
    *,
    with_credentials: bool = False,
) -> Template:
    """Returns the Pod template for the cluster's spec. The result is cached and shared, so do not modify it."""
    resources = cluster.spec.resources
    resources_json = resources.model_dump_json(by_alias=True, exclude_none=True) if resources is not None else ""
    if resources is None and defaults.requests:
        resources_json = json.dumps({"requests": dict(defaults.requests)})
    ops = stage is not TlsStage.PLAIN and cluster.spec.tls is not None and bool(cluster.spec.tls.ops_port)
    settings = cluster.spec.pod.model_dump_json(exclude_none=True) if cluster.spec.pod is not None else ""
    image = cluster.spec.image or default_image
    variables = tuple(cluster.spec.member_variables().items())
    return _build_template(
        cluster.name,
        cluster.namespace,
        image,
        resources_json,
        stage,
        ops,
        settings,
        defaults,
        variables,
        cluster.spec.client_ca,
        cluster.spec.has_user_certificates,
        json.dumps(cluster.spec.common_metadata),
        with_credentials,
    )


@lru_cache(maxsize=1024)
def _build_template(
    name: str,
    namespace: str,
    image: str,
    resources: str,
    stage: TlsStage,
    ops: bool,
    settings: str,
    defaults: Defaults,
    variables: tuple[tuple[str, str], ...],
    client_ca: ClientCa | None,
    user_certificates: bool,
    common_metadata: str,
    with_credentials: bool,
) -> Template:
    metadata = {"labels": names.labels(name), "annotations": SCRAPE_ANNOTATIONS | names.UNPRUNED}
    if USAGE["etcd_metrics"].variable in dict(variables):
        metadata["annotations"][names.ETCD_METRICS_ANNOTATION] = "true"
    body = {"metadata": metadata, "spec": _build_pod(name, namespace, image, resources, stage.scheme)}
    if defaults.assigned_ids:
        body["spec"] = without_ids(body["spec"])
    if stage is not TlsStage.PLAIN:
        _add_tls(body, name, names.client_url(name, namespace, "$(POD_NAME)", stage.scheme), stage, ops)
        if client_ca is not None:
            _add_client_ca(body, client_ca)
        if user_certificates:
            _add_user_ca(body, name)
    body["spec"]["containers"][0]["env"] += [{"name": variable, "value": value} for variable, value in variables]
    _extend_shutdown(body)
    pod_settings = PodSettings.model_validate_json(settings or "{}")
    apply_pod_settings(body, pod_settings)
    if with_credentials:
        _add_credentials(body, name)
    body["metadata"] = with_common(body["metadata"], json.loads(common_metadata))
    if defaults.spread_over_zones:
        spread_over_zones(body["spec"], name, pod_settings)
    text = json.dumps(body, sort_keys=True, separators=(",", ":"))
    body["spec"]["containers"][0] |= KEEP_OUTPUT  # Hashing it would change every stored hash, and restart all Pods.
    return Template(hashlib.sha256(text.encode()).hexdigest()[:16], body)


def build_sample_pod(name: str, namespace: str, template: Template) -> Manifest:
    """Returns a pod as the StatefulSet would create it, but with a generated name. It is meant for dry runs."""
    claim = {"name": "data", "persistentVolumeClaim": {"claimName": names.claim(name, 0)}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {**template.body["metadata"], "generateName": f"{name}-", "namespace": namespace},
        "spec": {**template.body["spec"], "volumes": [*template.body["spec"]["volumes"], claim]},
    }


def build_statefulset(
    cluster: Cluster,
    replicas: int,
    template: Template,
    live: Manifest | None,
    hibernated: int = 0,
    defaults: Defaults = NO_DEFAULTS,
) -> Manifest:
    """Returns the manifest of the StatefulSet.

    `replicas` comes from the diagnosis, which takes the Raft membership into account. `live` is the existing object, if
    there is one. A nonzero `hibernated` records the number of replicas before hibernation.

    The manifest's hash is computed from the template's hash, not from the template's body. Reusing the live template
    therefore does not count as a change, even though that template includes the API server's defaults.
    """
    fixed = live["spec"] if live is not None else {}
    spec = {
        "replicas": replicas,
        "serviceName": fixed.get("serviceName", names.peers_service(cluster.name)),
        "podManagementPolicy": fixed.get("podManagementPolicy", "Parallel"),
        "selector": fixed.get("selector", {"matchLabels": names.selector(cluster.name)}),
        "updateStrategy": {"type": "OnDelete"},
        # The StatefulSet never deletes a volume. Only the operator does, once the member's removal is committed.
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
        "volumeClaimTemplates": _build_claims(fixed.get("volumeClaimTemplates"), cluster, defaults),
        "template": template.hash,
        **({"hibernated": hibernated} if hibernated else {}),
    }
    manifest = build_child(cluster, "apps/v1", "StatefulSet", cluster.name, spec=spec)
    manifest["spec"]["template"] = template.body
    if manifest["spec"].pop("hibernated", 0):
        manifest["metadata"]["annotations"][names.HIBERNATED_ANNOTATION] = str(hibernated)
    manifest["metadata"]["annotations"][names.TEMPLATE_ANNOTATION] = template.hash
    return manifest


def is_claim_template_outdated(cluster: Cluster, live: Manifest) -> bool:
    """Returns True if the StatefulSet's volume claim template is out of date.

    That is the case if new PVCs would be too small, have the wrong storage class, carry another RaftCluster's UID, or
    have outdated common metadata. A size or class that an admission policy has set is kept, because a new StatefulSet
    would get it too.
    """
    desired = cluster.spec.storage.storage_class_name
    for claim in live["spec"].get("volumeClaimTemplates", []):
        size = claim["spec"]["resources"]["requests"]["storage"]
        made_for = claim["metadata"].get("labels", {}).get(names.CLUSTER_UID_LABEL)
        class_differs = claim["spec"].get("storageClassName") != desired
        is_too_small = evaluate_quantity(size) < evaluate_quantity(cluster.spec.storage.size)
        was_requested = claim["metadata"].get("annotations", {}).get(names.STORAGE_ANNOTATION) == _hash_storage(cluster)
        if ((class_differs or is_too_small) and not was_requested) or made_for != cluster.uid:
            return True
    return is_claim_metadata_outdated(cluster, live)


def is_claim_metadata_outdated(cluster: Cluster, live: Manifest) -> bool:
    """Returns True if new PVCs would not get the common labels and annotations of the spec."""
    claims = live["spec"].get("volumeClaimTemplates", [])
    return any(build_patch(claim["metadata"], cluster.spec.common_metadata) for claim in claims)


def read_requested_image(live: Manifest) -> str:
    """Returns the image that the operator wrote to the StatefulSet, even if an admission policy has rewritten it."""
    recorded = live["metadata"].get("annotations", {}).get(names.IMAGE_ANNOTATION)
    return str(recorded or find_member_container(live["spec"]["template"]).get("image", ""))


def _hash_storage(cluster: Cluster) -> str:
    return compute_hash([cluster.spec.storage.size, cluster.spec.storage.storage_class_name])


def _build_claims(live: list[Manifest] | None, cluster: Cluster, defaults: Defaults) -> list[Manifest]:
    if live is not None:
        return [{key: value for key, value in claim.items() if key != "status"} for claim in live]
    spec: dict[str, Any] = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": cluster.spec.storage.size}},
    }
    if cluster.spec.storage.storage_class_name is not None:
        spec["storageClassName"] = cluster.spec.storage.storage_class_name
    labels = {**names.labels(cluster.name), names.CLUSTER_UID_LABEL: cluster.uid}
    annotations = names.UNPRUNED | defaults.annotations() | {names.STORAGE_ANNOTATION: _hash_storage(cluster)}
    meta = {"name": "data", "labels": labels, "annotations": annotations}
    return [
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": with_common(meta, with_record(cluster.spec.common_metadata)),
            "spec": spec,
        }
    ]


def _extend_shutdown(body: Manifest) -> None:
    """Gives a stopping member the time to finish requests with a raised timeout. Changes the template in place."""
    if seconds := timing_of_pod(body).extra_drain_seconds:
        variable = {"name": "OARLOCK_DRAIN_TIMEOUT_MS", "value": str(1000 * (DEFAULT_DRAIN_SECONDS + seconds))}
        body["spec"]["containers"][0]["env"].append(variable)
        body["spec"]["terminationGracePeriodSeconds"] += seconds


def _add_tls(body: Manifest, name: str, client_url: str, stage: TlsStage, ops: bool) -> None:
    """Adds the TLS arguments, variables, annotations and certificate volume to a Pod template, in place."""
    client, peer = {
        TlsStage.BOTH: ("permissive", "permissive"),
        TlsStage.PERMISSIVE: ("permissive", "required"),
        TlsStage.REQUIRED: ("required", "required"),
    }[stage]
    annotations = {**body["metadata"]["annotations"], names.TLS_ANNOTATION: stage.value}
    (container,) = body["spec"]["containers"]
    container["args"] += [
        f"--tls-cert={CERTIFICATE_DIRECTORY}/tls.crt",
        f"--tls-key={CERTIFICATE_DIRECTORY}/tls.key",
        f"--tls-ca={CERTIFICATE_DIRECTORY}/ca.crt",
        f"--tls-client={client}",
        f"--tls-peer={peer}",
    ]
    container["env"] += [  # for `oarlock` commands that users run in the Pod
        {"name": "OARLOCK_CA_FILE", "value": f"{CERTIFICATE_DIRECTORY}/ca.crt"},
        {"name": "OARLOCK_ENDPOINTS", "value": client_url},
    ]
    if ops:
        container["args"].append("--tls-ops=required")
        annotations["prometheus.io/scheme"] = "https"
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            container[probe]["httpGet"]["scheme"] = "HTTPS"
    secret = {"secretName": names.certificate_secret(name), "defaultMode": 0o440}
    container["volumeMounts"].append({"name": "certificate", "mountPath": CERTIFICATE_DIRECTORY, "readOnly": True})
    body["spec"]["volumes"].append({"name": "certificate", "secret": secret})
    body["metadata"]["annotations"] = annotations


def _add_client_ca(body: Manifest, source: ClientCa) -> None:
    """Adds the client CA to a Pod template, in place.

    Only the entry with the CA certificates is mounted, because the same Secret may also hold the CA's private key.
    """
    (container,) = body["spec"]["containers"]
    container["args"].append(f"--tls-client-ca={CLIENT_CA_DIRECTORY}/ca.crt")
    container["volumeMounts"].append({"name": CLIENT_CA_VOLUME, "mountPath": CLIENT_CA_DIRECTORY, "readOnly": True})
    items = [{"key": source.key, "path": "ca.crt"}]
    secret, config_map = {"secretName": source.name, "items": items}, {"name": source.name, "items": items}
    volume = {"secret": secret} if source.kind == "Secret" else {"configMap": config_map}
    body["spec"]["volumes"].append({"name": CLIENT_CA_VOLUME, **volume})


def _add_user_ca(body: Manifest, name: str) -> None:
    """Adds the CAs of the RaftUsers' certificates to a Pod template, in place. The private key is not mounted."""
    (container,) = body["spec"]["containers"]
    container["env"].append({"name": "OARLOCK_TLS_TOKEN_CA", "value": f"{USER_CA_DIRECTORY}/{USER_CA_KEY}"})
    container["volumeMounts"].append({"name": USER_CA_VOLUME, "mountPath": USER_CA_DIRECTORY, "readOnly": True})
    secret = {"secretName": names.user_ca_secret(name), "items": [{"key": USER_CA_KEY, "path": USER_CA_KEY}]}
    body["spec"]["volumes"].append({"name": USER_CA_VOLUME, "secret": secret})


def _add_credentials(body: Manifest, name: str) -> None:
    """Mounts the administrator's Secret for `oarlock` commands that users run in the Pod, in place.

    This reveals nothing, because such a command can already read the cluster token. The members do not need the Secret.
    """
    mounts = body["spec"]["containers"][0]["volumeMounts"]
    is_taken = mounts_credentials(body) or any(mount["mountPath"] == CREDENTIALS_DIRECTORY for mount in mounts)
    if not is_taken:  # by spec.pod
        mounts.append({"name": CREDENTIALS_VOLUME, "mountPath": CREDENTIALS_DIRECTORY, "readOnly": True})
        secret = {"secretName": names.client_admin(name), "optional": True, "defaultMode": 0o440}
        body["spec"]["volumes"].append({"name": CREDENTIALS_VOLUME, "secret": secret})


def mounts_credentials(template: Manifest) -> bool:
    """Returns True if a Pod or a Pod template mounts the administrator's Secret."""
    return _find_volume(template, CREDENTIALS_VOLUME) is not None


def read_tls(template: Manifest) -> Tls | None:
    """Returns the settings that a Pod template reveals, or None if its members accept plaintext from each other."""
    stage = stage_of_template(template)
    if stage.scheme != "https":
        return None
    client_ca = None
    if volume := _find_volume(template, CLIENT_CA_VOLUME):
        secret, config_map = volume.get("secret", {}), volume.get("configMap", {})
        key = (secret or config_map)["items"][0]["key"]
        client_ca = ClientCa(secret_name=secret.get("secretName"), config_map_name=config_map.get("name"), key=key)
    return Tls(
        mode="Required" if stage is TlsStage.REQUIRED else "Permissive",
        ops_port="--tls-ops=required" in find_member_container(template).get("args", ()),
        client_ca=client_ca,
        user_certificates=_find_volume(template, USER_CA_VOLUME) is not None or None,
    )


def _find_volume(template: Manifest, name: str) -> Manifest | None:
    return next((volume for volume in template.get("spec", {}).get("volumes", ()) if volume["name"] == name), None)


def _build_pod(name: str, namespace: str, image: str, resources: str, scheme: str) -> dict[str, Any]:
    return {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": USER,
            "runAsGroup": USER,
            "fsGroup": USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "topologySpreadConstraints": [
            {
                # This is only a preference, so that five members still fit on three Nodes.
                "maxSkew": 1,
                "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "ScheduleAnyway",
                "nodeTaintsPolicy": "Honor",
                "labelSelector": {"matchLabels": names.selector(name)},
            }
        ],
        "containers": [_build_container(name, namespace, image, resources, scheme)],
        "volumes": [
            {"name": "token", "secret": {"secretName": names.admin_secret(name), "defaultMode": 0o440}},
            {"name": "tmp", "emptyDir": {}},
        ],
    }


def _build_container(name: str, namespace: str, image: str, resources: str, scheme: str) -> dict[str, Any]:
    container: dict[str, Any] = {
        "name": names.MEMBER_CONTAINER,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "args": [
            "serve",
            "--name=$(POD_NAME)",
            "--data-dir=/data",
            f"--listen-client={EVERY_ADDRESS}:{names.CLIENT_PORT}",
            f"--listen-peer={EVERY_ADDRESS}:{names.PEER_PORT}",
            f"--listen-ops={EVERY_ADDRESS}:{names.OPS_PORT}",
            f"--client-url={names.client_url(name, namespace, '$(POD_NAME)', scheme)}",
            f"--peer-url={names.peer_url(name, namespace, '$(POD_NAME)', scheme)}",
            "--advertise-ip=$(POD_IP)",
            "--pod-uid=$(POD_UID)",
            f"--cluster-token-file={NAMESPACE_DIRECTORY}/$({NAMESPACE_VARIABLE})/token",
        ],
        "env": [
            _build_field_variable("POD_NAME", "metadata.name"),
            _build_field_variable("POD_UID", "metadata.uid"),
            _build_field_variable("POD_IP", "status.podIP"),
            _build_field_variable(NAMESPACE_VARIABLE, "metadata.namespace"),
            # These keys of the admin Secret exist only during a token rotation.
            {"name": "OARLOCK_ACCEPT_TOKEN_FILE", "value": "/etc/oarlock/token/next:/etc/oarlock/token/previous"},
        ],
        "ports": [
            {"name": "client", "containerPort": names.CLIENT_PORT, "protocol": "TCP"},
            {"name": "peer", "containerPort": names.PEER_PORT, "protocol": "TCP"},
            {"name": "ops", "containerPort": names.OPS_PORT, "protocol": "TCP"},
        ],
        "startupProbe": _build_probe("startup", period=2, timeout=2, failures=150),
        "readinessProbe": _build_probe("ready", period=2, timeout=2, failures=2),
        "livenessProbe": _build_probe("live", period=10, timeout=5, failures=6),
        "lifecycle": {"preStop": {"sleep": {"seconds": DRAIN_SECONDS}}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "token", "mountPath": "/etc/oarlock/token", "readOnly": True},
            {"name": "token", "mountPath": f"{NAMESPACE_DIRECTORY}/{namespace}", "readOnly": True},
            {"name": "tmp", "mountPath": "/tmp"},
        ],
    }
    if resources:
        container["resources"] = json.loads(resources)
    return container


def _build_field_variable(name: str, path: str) -> dict[str, Any]:
    return {"name": name, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}}


def _build_probe(which: str, *, period: int, timeout: int, failures: int) -> dict[str, Any]:
    return {
        "httpGet": {"path": f"/healthz/{which}", "port": "ops", "scheme": "HTTP"},
        "periodSeconds": period,
        "timeoutSeconds": timeout,
        "failureThreshold": failures,
    }
