"""Defines where backups are stored: on a PersistentVolumeClaim, in S3-compatible object storage or in Azure.

The field names are a public API and must never change.
"""

from typing import Annotated, Any

from pydantic import Field

from .base import Model

ONE_DESTINATION_RULE: Any = {
    "x-kubernetes-validations": [
        {
            "rule": "[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet, isSet)",
            "message": "exactly one of persistentVolumeClaim, s3 and azure must be set",
        }
    ]
}
_PART = r"[A-Za-z0-9_-][A-Za-z0-9._-]*"
Folder = Annotated[str, Field(max_length=512, pattern=rf"^({_PART}(/{_PART})*/?)?$")]


class ClaimDestination(Model):
    claim_name: Annotated[
        str,
        Field(
            min_length=1,
            max_length=253,
            description="Name of the PersistentVolumeClaim, which must be in the same namespace.",
        ),
    ]
    path: Annotated[Folder, Field(description="Directory on the volume, relative to its root.")] = ""


class S3Destination(Model):
    bucket: Annotated[
        str, Field(min_length=3, max_length=63, pattern=r"^[a-z0-9][a-z0-9.-]*$", description="Name of the bucket.")
    ]
    prefix: Annotated[
        Folder, Field(description="Prefix of the object keys. It is treated as a directory in the bucket.")
    ] = ""
    endpoint: Annotated[
        str | None,
        Field(
            max_length=512,
            pattern=r"^https?://[^/?#\s]+$",
            description="URL of the S3-compatible service, such as `https://minio.example.com`. Defaults to Amazon S3.",
        ),
    ] = None
    region: Annotated[str, Field(min_length=1, max_length=64, description="Region of the bucket.")] = "us-east-1"
    credentials_secret_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The Secret can "
            "also contain AWS_SESSION_TOKEN. If a private CA signed the service's certificate, add that CA as ca.crt. "
            "If this field is unset, serviceAccountName must name a ServiceAccount that has an AWS IAM role (Amazon "
            "EKS).",
        ),
    ] = None
    checksums: Annotated[
        bool,
        Field(
            description="Whether to send a SHA-256 checksum with each upload. The checksum is required if the bucket "
            "uses Object Lock. Set this field to false for a service that does not support checksums."
        ),
    ] = True
    virtual_hosted_style: Annotated[
        bool,
        Field(
            description="Whether to use virtual-hosted-style requests, which have the bucket name in the host name "
            "instead of the path."
        ),
    ] = False


class AzureDestination(Model):
    account: Annotated[
        str, Field(min_length=3, max_length=24, pattern=r"^[a-z0-9]+$", description="Name of the storage account.")
    ]
    container: Annotated[
        str, Field(min_length=3, max_length=63, pattern=r"^[a-z0-9][a-z0-9-]*$", description="Name of the container.")
    ]
    prefix: Annotated[Folder, Field(description="Directory in the container.")] = ""
    endpoint: Annotated[
        str | None,
        Field(
            max_length=512,
            pattern=r"^https?://[^/?#\s]+(/[a-z0-9]+)?/?$",
            description="URL of the account's Blob service. Defaults to `https://ACCOUNT.blob.core.windows.net`.",
        ),
    ] = None
    credentials_secret_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of a Secret with the key AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, and with ca.crt "
            "for a private CA. If this field is unset, serviceAccountName must name a ServiceAccount that has a "
            "workload identity (AKS).",
        ),
    ] = None


class Destination(Model):
    persistent_volume_claim: Annotated[
        ClaimDestination | None, Field(description="A directory on a PersistentVolumeClaim.")
    ] = None
    s3: Annotated[
        S3Destination | None, Field(description="A location in Amazon S3 or in S3-compatible object storage.")
    ] = None
    azure: Annotated[AzureDestination | None, Field(description="A location in Azure Blob Storage.")] = None

    @property
    def credentials_secret_name(self) -> str | None:
        service = self.s3 or self.azure
        return service.credentials_secret_name if service is not None else None

    def as_destination(self) -> Destination:
        """Returns a copy without the fields of a subclass."""
        return Destination(persistent_volume_claim=self.persistent_volume_claim, s3=self.s3, azure=self.azure)
