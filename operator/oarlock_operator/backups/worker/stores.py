"""Opens the store that the `destination` of a custom resource describes."""

from collections.abc import Mapping
from pathlib import Path

from oarlock.base.text import decode_text
from oarlock.object_store.azure_client import ContainerSettings
from oarlock.object_store.bucket import Bucket
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import (
    BackupStore,
    NoCredentials,
    StoreError,
)
from oarlock.object_store.s3_client import BucketSettings

from ...api.destination import AzureDestination, Destination, S3Destination
from ..job_protocol import CLAIM, STORE_SECRET


def open_store(
    destination: Destination, directory: str, environment: Mapping[str, str], claim: str = CLAIM
) -> BackupStore:
    """Returns the store for a directory in the destination. Raises StoreError."""
    if destination.s3 is not None:
        return _open_bucket(destination.s3, directory, environment)
    if destination.azure is not None:
        return _open_container(destination.azure, directory, environment)
    if destination.persistent_volume_claim is None:
        raise StoreError("the backup has no destination")
    claim_destination = destination.persistent_volume_claim
    below = "/".join(filter(None, (claim_destination.path.strip("/"), directory)))
    return Folder(Path(claim) / below, f"pvc://{claim_destination.claim_name}/{below}")


def _open_bucket(destination: S3Destination, directory: str, environment: Mapping[str, str]) -> Bucket:
    settings = BucketSettings(
        bucket=destination.bucket,
        prefix=destination.prefix,
        endpoint=destination.endpoint,
        region=destination.region,
        checksums=destination.checksums,
        virtual_hosted_style=destination.virtual_hosted_style,
        ca_certificate=_read_ca(),
    )
    try:
        return Bucket(settings, directory, environment)
    except NoCredentials:
        raise NoCredentials(
            "there are no credentials: set s3.credentialsSecretName to a Secret with AWS_ACCESS_KEY_ID and "
            "AWS_SECRET_ACCESS_KEY. On Amazon EKS, you can instead set serviceAccountName to a ServiceAccount that has "
            "an IAM role"
        ) from None


def _open_container(azure: AzureDestination, directory: str, environment: Mapping[str, str]) -> Bucket:
    settings = ContainerSettings(azure.account, azure.container, azure.prefix, azure.endpoint, _read_ca())
    try:
        return Bucket(settings, directory, environment)
    except NoCredentials:
        raise NoCredentials(
            "there are no credentials: azure.credentialsSecretName must name an existing Secret with AZURE_STORAGE_KEY "
            "or AZURE_STORAGE_SAS_TOKEN. On AKS, you can instead omit it, and set serviceAccountName to a "
            "ServiceAccount with the annotation azure.workload.identity/client-id"
        ) from None


def _read_ca() -> bytes | None:
    file = Path(STORE_SECRET, "ca.crt")
    try:
        return decode_text(file.read_bytes(), "ca.crt in the destination's Secret").encode() if file.exists() else None
    except ValueError as error:
        raise StoreError(str(error)) from None
