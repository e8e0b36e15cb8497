"""Builds the objects that store a cluster's certificates. `planner/certificates.py` decides their content.

* The Secret `<name>-certificate` is mounted in the members' Pods. It has tls.crt, tls.key, and all trusted CAs in
  ca.crt.
* The Secret `<name>-authority` has the private key of the operator's CA. This Secret is not mounted in any Pod.
* The Secret `<name>-users-ca` has the CA for the certificates of RaftUsers (`planner/user_certificates.py`). Only its
  list of trusted CAs is mounted in the members' Pods.
* The ConfigMap `<name>-ca` publishes only ca.crt, for applications.

The Secrets are kept for as long as the volumes exist, so that a recreated RaftCluster keeps the CA that applications
already trust.
"""

import base64
from collections.abc import Mapping

from oarlock.tls.ca import KeyPair

from .. import names
from ..api.base import Manifest
from ..state.observed import Cluster
from .common import build_child, deletes_volumes

USER_CA_KEY = "user-ca.crt"  # An unrelated Secret of the same name lacks this key, so no member can trust its CA.


def build_certificate_secret(
    cluster: Cluster, pair: KeyPair, authorities: bytes, annotations: Mapping[str, str]
) -> Manifest:
    return _build_secret(cluster, names.certificate_secret(cluster.name), pair, annotations, {"ca.crt": authorities})


def build_ca_secret(cluster: Cluster, pair: KeyPair, annotations: Mapping[str, str]) -> Manifest:
    return _build_secret(cluster, names.ca_secret(cluster.name), pair, annotations, {})


def build_user_ca_secret(cluster: Cluster, pair: KeyPair, authorities: bytes) -> Manifest:
    return _build_secret(cluster, names.user_ca_secret(cluster.name), pair, {}, {USER_CA_KEY: authorities})


def build_ca_config_map(cluster: Cluster, authorities: str) -> Manifest:
    return build_child(cluster, "v1", "ConfigMap", names.ca_config_map(cluster.name), data={"ca.crt": authorities})


def _build_secret(
    cluster: Cluster, name: str, pair: KeyPair, annotations: Mapping[str, str], more: Mapping[str, bytes]
) -> Manifest:
    files = {"tls.crt": pair.certificate, "tls.key": pair.key, **more}
    data = {key: base64.b64encode(value).decode() for key, value in files.items()}
    manifest = build_child(cluster, "v1", "Secret", name, type="kubernetes.io/tls", data=data)
    manifest["metadata"]["annotations"] |= {key: value for key, value in annotations.items() if value}
    manifest["metadata"]["annotations"] |= {names.ORIGIN_ANNOTATION: cluster.scope, **names.UNPRUNED}
    if not deletes_volumes(cluster):
        del manifest["metadata"]["ownerReferences"]
    return manifest
