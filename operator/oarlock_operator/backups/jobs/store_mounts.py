"""Builds the labels, volumes and environment variables that a Pod needs to access a backup store.

This module is pure. The operator's Jobs and `kubectl raft backups` both use it.
"""

from typing import Any

from ...api.destination import Destination
from ..job_protocol import CLAIM, STORE_SECRET

S3_KEYS = {"AWS_ACCESS_KEY_ID": False, "AWS_SECRET_ACCESS_KEY": False, "AWS_SESSION_TOKEN": True}  # whether optional
AZURE_KEYS = {"AZURE_STORAGE_KEY": True, "AZURE_STORAGE_SAS_TOKEN": True}


def build_store_labels(destination: Destination) -> dict[str, str]:
    """AKS gives the ServiceAccount's workload identity only to a Pod with this label."""
    needs_identity = destination.azure is not None and destination.credentials_secret_name is None
    return {"azure.workload.identity/use": "true"} if needs_identity else {}


def build_store_mounts(destination: Destination, *, read_only: bool) -> tuple[list[Any], list[Any], list[Any]]:
    """Returns the Pod's volumes, and the container's mounts and environment variables."""
    if destination.persistent_volume_claim is not None:
        claim = {"claimName": destination.persistent_volume_claim.claim_name}
        mount = {"name": "backups", "mountPath": CLAIM, "readOnly": read_only}
        return [{"name": "backups", "persistentVolumeClaim": claim}], [mount], []
    if (secret := destination.credentials_secret_name) is None:
        return [], [], []
    environment = [
        {"name": key, "valueFrom": {"secretKeyRef": {"name": secret, "key": key, "optional": optional}}}
        for key, optional in (S3_KEYS if destination.azure is None else AZURE_KEYS).items()
    ]
    authority = {"secretName": secret, "items": [{"key": "ca.crt", "path": "ca.crt"}], "optional": True}
    return (
        [{"name": "s3", "secret": authority}],
        [{"name": "s3", "mountPath": STORE_SECRET, "readOnly": True}],
        environment,
    )
