"""Configures obstore's S3 client from a destination and the `AWS_*` variables.

obstore would read those variables itself. It lets some of them override its arguments, and panics on some values. This
module therefore hides them from obstore, and passes on only the variables that it has checked.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from obstore.exceptions import BaseError
from obstore.store import S3Store

from oarlock.object_store.interface import NoCredentials, StoreError

if TYPE_CHECKING:
    from obstore.store import ClientConfig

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
_URL = re.compile(r"https?://([\w-]+(\.[\w-]+)*\.?|\[[0-9A-Fa-f:.]+\])(:\d+)?(/[\w./~%-]*)?", re.ASCII)


@dataclass(frozen=True, slots=True)
class BucketSettings:
    bucket: str
    prefix: str = ""
    endpoint: str | None = None  # None means the endpoint in the environment, or else Amazon S3.
    region: str = "us-east-1"
    checksums: bool = True
    virtual_hosted_style: bool = False
    ca_certificate: bytes | None = None  # in PEM format


def create_s3_client(destination: BucketSettings, environment: Mapping[str, str], **settings: Any) -> S3Store:
    """Call it before other threads start, because it changes the process's environment for a moment.

    Raises StoreError, also if there is no complete set of credentials. Without that check, obstore would fall back to
    the cloud identity of the host.
    """
    # The values of a Secret often end in a newline.
    given = {name: value.strip() for name, value in environment.items() if value.strip()}
    identity = next((names for names in IDENTITIES if all(name in given for name in names)), None)
    if identity is None:
        raise NoCredentials("there are no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    settings |= {name.lower(): _checked(name, given[name]) for name in (*identity, *OPTIONAL) if name in given}
    options: ClientConfig = {"allow_http": True, "timeout": "10min", "connect_timeout": "10s"}
    if destination.ca_certificate is not None:
        options["root_certificate"] = destination.ca_certificate
    if destination.endpoint is not None:
        endpoint = _checked_url("the S3 endpoint", destination.endpoint)
    else:
        endpoint = next((_checked(name, given[name]).rstrip("/") for name in ENDPOINTS if name in given), "")
    if endpoint:
        host = f"://{destination.bucket}." if destination.virtual_hosted_style else "://"
        settings["endpoint"] = _checked_url("the S3 endpoint with the bucket's name", endpoint.replace("://", host, 1))
    try:
        with _without_aws_variables():
            return S3Store(
                destination.bucket,
                region=destination.region,
                client_options=options,
                disable_bulk_delete=True,
                virtual_hosted_style_request=destination.virtual_hosted_style,
                **settings,
            )
    except (BaseError, ValueError) as error:
        reason = " ".join(str(error).partition("\n\nDebug source:")[0].split())
        raise StoreError(f"the settings for the bucket {destination.bucket} are not valid: {reason}") from None


def _checked(name: str, value: str) -> str:
    """The messages omit the value, which may be a secret."""
    if not value.isprintable():
        raise StoreError(f"{name} contains a line break or another control character: correct its value")
    if not value.isascii() and name not in _NOT_IN_HEADERS:
        raise StoreError(f"{name} contains a character that is not ASCII: correct its value")
    return _checked_url(name, value) if name in _URLS else value


def _checked_url(what: str, url: str) -> str:
    try:
        parts = urlsplit(url)
        labels = (parts.hostname or "").rstrip(".").split(".")
        if labels[-1].isdecimal():  # obstore reads such a name as an IPv4 address.
            IPv4Address(".".join(labels))
        is_valid = _URL.fullmatch(url) is not None and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise StoreError(f"{what} is not a valid URL: use a value such as https://minio.example.com:9000")
    return url


@contextmanager
def _without_aws_variables() -> Iterator[None]:
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("AWS_")}
    try:
        yield
    finally:
        os.environ.update(hidden)
