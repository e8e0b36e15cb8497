"""What stands in Kubernetes of a cluster's certificates (`certificates.py` decides what):

* Secret `<name>-certificate`: in the members' pods; tls.crt, tls.key, and ca.crt: all authorities that are trusted.
* Secret `<name>-authority`: the key of the operator's own authority; in no pod.
* ConfigMap `<name>-ca`: ca.crt alone, for applications.

Both Secrets live as long as the volumes do, so that applications still trust a RaftCluster that is created again.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping

from oarlock.ca import KeyPair

from .. import names
from ..state.observed import Cluster, Manifest
from .common import child, deletes_volumes


def certificate(cluster: Cluster, pair: KeyPair, authorities: bytes, annotations: Mapping[str, str]) -> Manifest:
    return _secret(cluster, names.certificate_secret(cluster.name), pair, annotations, {"ca.crt": authorities})


def authority(cluster: Cluster, pair: KeyPair, annotations: Mapping[str, str]) -> Manifest:
    return _secret(cluster, names.ca_secret(cluster.name), pair, annotations, {})


def published(cluster: Cluster, authorities: str) -> Manifest:
    return child(cluster, "v1", "ConfigMap", names.ca_config_map(cluster.name), data={"ca.crt": authorities})


def _secret(
    cluster: Cluster, name: str, pair: KeyPair, annotations: Mapping[str, str], more: Mapping[str, bytes]
) -> Manifest:
    found = {"tls.crt": pair.certificate, "tls.key": pair.key, **more}
    data = {key: base64.b64encode(value).decode() for key, value in found.items()}
    made = child(cluster, "v1", "Secret", name, type="kubernetes.io/tls", data=data)
    made["metadata"]["annotations"] |= {key: value for key, value in annotations.items() if value}
    made["metadata"]["annotations"] |= {names.ORIGIN_ANNOTATION: cluster.scope, **names.UNPRUNED}
    if not deletes_volumes(cluster):
        del made["metadata"]["ownerReferences"]
    return made
