"""Where backups are: on a volume, or in storage that speaks S3. Names are forever, as in `spec.py`."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field

from .base import Model

ONE_PLACE: Any = {
    "x-kubernetes-validations": [
        {
            "rule": "has(self.persistentVolumeClaim) != has(self.s3)",
            "message": "name exactly one destination: persistentVolumeClaim or s3",
        }
    ]
}
_PART = r"[A-Za-z0-9_-][A-Za-z0-9._-]*"
Folder = Annotated[str, Field(max_length=512, pattern=rf"^({_PART}(/{_PART})*/?)?$")]


class ClaimDestination(Model):
    claim_name: Annotated[
        str, Field(min_length=1, max_length=253, description="Name of the PersistentVolumeClaim, in this namespace.")
    ]
    path: Annotated[Folder, Field(description="Directory on it.")] = ""


class S3Destination(Model):
    bucket: Annotated[str, Field(min_length=3, max_length=63, pattern=r"^[a-z0-9][a-z0-9.-]*$", description="Bucket.")]
    prefix: Annotated[Folder, Field(description="What the names of the objects begin with, as a directory.")] = ""
    endpoint: Annotated[
        str | None,
        Field(
            max_length=512,
            pattern=r"^https?://[^/?#\s]+$",
            description="URL of the service, such as `https://minio.example.com`; that of Amazon when absent.",
        ),
    ] = None
    region: Annotated[str, Field(min_length=1, max_length=64, description="Region.")] = "us-east-1"
    credentials_secret_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, if need be "
            "AWS_SESSION_TOKEN, and ca.crt for a service whose certificate is signed by an authority of yours. When "
            "absent, serviceAccountName must name a ServiceAccount that has an AWS IAM role (Amazon EKS).",
        ),
    ] = None
    checksums: Annotated[
        bool,
        Field(
            description="Send a SHA-256 checksum with each upload, as a bucket with Object Lock requires. Set it to "
            "false for a service that does not support checksums."
        ),
    ] = True
    virtual_hosted_style: Annotated[
        bool, Field(description="Put the bucket's name into the host name of each request, and not into the path.")
    ] = False


class Destination(Model):
    persistent_volume_claim: Annotated[ClaimDestination | None, Field(description="A volume.")] = None
    s3: Annotated[S3Destination | None, Field(description="Storage that speaks S3.")] = None
