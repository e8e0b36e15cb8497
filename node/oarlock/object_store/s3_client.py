"""Configures obstore's S3 client from a destination and the `AWS_*` variables."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from obstore.store import S3Store

from oarlock.object_store.client_settings import checked_text, checked_url, creating_client, read_variables
from oarlock.object_store.interface import NoCredentials

IDENTITIES = (
    ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),  # IAM roles for service accounts
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),  # EKS Pod Identity
)
ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")  # The first one that is set counts.
OPTIONAL = (
    *("AWS_SESSION_TOKEN", "AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"),
    *("AWS_SERVER_SIDE_ENCRYPTION", "AWS_SSE_KMS_KEY_ID", "AWS_SSE_BUCKET_KEY_ENABLED", "AWS_SSE_CUSTOMER_KEY_BASE64"),
    *("AWS_REQUEST_PAYER", "AWS_S3_EXPRESS", "AWS_UNSIGNED_PAYLOAD"),
)
_URLS = (*ENDPOINTS, "AWS_ENDPOINT_URL_STS", "AWS_CONTAINER_CREDENTIALS_FULL_URI")
_NOT_IN_HEADERS = ("AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")


@dataclass(frozen=True, slots=True)
class BucketSettings:
    bucket: str
    prefix: str = ""
    endpoint: str | None = None  # None means the endpoint in the environment, or else Amazon S3.
    region: str = "us-east-1"
    checksums: bool = True
    virtual_hosted_style: bool = False
    ca_certificate: bytes | None = None  # in PEM format


def create_s3_client(
    destination: BucketSettings, environment: Mapping[str, str], *, is_reader: bool = False, **settings: Any
) -> S3Store:
    """Raises StoreError. See `creating_client` for the use with threads.

    A complete set of credentials is required, because obstore would otherwise fall back to the identity of the host.
    """
    given = read_variables(environment)
    identity = next((names for names in IDENTITIES if all(name in given for name in names)), None)
    if identity is None:
        raise NoCredentials("there are no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    settings |= {name.lower(): _checked(name, given[name]) for name in (*identity, *OPTIONAL) if name in given}
    if destination.endpoint is not None:
        endpoint = checked_url("the S3 endpoint", destination.endpoint)
    else:
        endpoint = next((_checked(name, given[name]).rstrip("/") for name in ENDPOINTS if name in given), "")
    if endpoint:
        host = f"://{destination.bucket}." if destination.virtual_hosted_style else "://"
        settings["endpoint"] = checked_url("the S3 endpoint with the bucket's name", endpoint.replace("://", host, 1))
    with creating_client(
        f"the bucket {destination.bucket}", destination.ca_certificate, is_reader=is_reader
    ) as options:
        return S3Store(
            destination.bucket,
            region=destination.region,
            client_options=options,
            disable_bulk_delete=True,
            virtual_hosted_style_request=destination.virtual_hosted_style,
            **settings,
        )


def _checked(name: str, value: str) -> str:
    checked_text(name, value, must_be_ascii=name not in _NOT_IN_HEADERS)
    return checked_url(name, value) if name in _URLS else value
