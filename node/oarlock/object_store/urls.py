"""Opens the store that a directory's path or an `s3://` URL names."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import parse_qsl

from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import BackupStore, StoreError

_PART = r"[A-Za-z0-9_-][A-Za-z0-9._-]*"
_S3_URL = re.compile(rf"s3://(?P<bucket>[a-z0-9][a-z0-9.-]*)(?P<prefix>(/{_PART})*)/?(\?(?P<query>.*))?")
_PARAMETERS = {  # the pattern of each value, and an example
    "endpoint": (r"https?://[A-Za-z0-9._:\[\]-]+/?", "https://minio.example.com"),
    "region": (r"[A-Za-z0-9_-]+", "eu-west-1"),
    "checksums": ("true|false", "false"),
    "virtual_hosted_style": ("true|false", "true"),
}
_VARIABLES = (  # A later variable overrides an earlier one.
    ("AWS_DEFAULT_REGION", "region"),
    ("AWS_REGION", "region"),
)


def open_url(url: str, environment: Mapping[str, str]) -> BackupStore:
    """Returns the store at `url`, without accessing it. Raises StoreError, whose message never repeats a bad URL."""
    if match := _S3_URL.fullmatch(url):
        return _open_bucket(match["bucket"], match["prefix"], _parameters(match["query"], environment), environment)
    if not url or re.match(r"(?i)s3:|\w+://", url):
        raise StoreError(
            "the location must be the path of a directory, or a URL of the form s3://BUCKET/PREFIX, whose prefix"
            " consists of letters, digits and the characters ._-/"
        )
    return Folder(Path(url), url)


def _parameters(query: str | None, environment: Mapping[str, str]) -> dict[str, str]:
    parameters = {name: value for variable, name in _VARIABLES if (value := environment.get(variable, "").strip())}
    parameters.update(parse_qsl(query or "", keep_blank_values=True))
    for name, value in parameters.items():
        if name not in _PARAMETERS:
            raise StoreError(f"an S3 URL has no parameter {name!r}: use {', '.join(_PARAMETERS)}")
        pattern, example = _PARAMETERS[name]
        if not re.fullmatch(pattern, value):
            raise StoreError(f"the S3 setting {name} is not valid: use a value such as {example}")
    return parameters


def _open_bucket(
    bucket: str, prefix: str, parameters: Mapping[str, str], environment: Mapping[str, str]
) -> BackupStore:
    try:
        from oarlock.object_store.bucket import Bucket
        from oarlock.object_store.s3_client import BucketSettings
    except ModuleNotFoundError:
        raise StoreError("S3 needs the package obstore: install Oarlock with the extra `archive`") from None
    ca_file = environment.get("AWS_CA_BUNDLE")
    try:
        ca_certificate = Path(ca_file).read_bytes() if ca_file else None
    except OSError as error:
        raise StoreError(f"the file {ca_file} (from AWS_CA_BUNDLE) cannot be read: {error.strerror}") from None
    settings = BucketSettings(
        bucket=bucket,
        prefix=prefix,
        endpoint=parameters.get("endpoint", "").rstrip("/") or None,
        region=parameters.get("region", "us-east-1"),
        checksums=parameters.get("checksums") != "false",
        virtual_hosted_style=parameters.get("virtual_hosted_style") == "true",
        ca_certificate=ca_certificate,
    )
    return Bucket(settings, "", environment)
