"""Opens the store that a directory's path, an `s3://` URL or an `azure://` URL names."""

import re
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import parse_qsl

from oarlock.base.text import decode_text
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import BackupStore, StoreError

_PART = r"[A-Za-z0-9_-][A-Za-z0-9._-]*"
_PREFIX_AND_QUERY = rf"(?P<prefix>(/{_PART})*)/?(\?(?P<query>.*))?"
_S3_URL = re.compile(rf"s3://(?P<bucket>[a-z0-9][a-z0-9.-]*){_PREFIX_AND_QUERY}")
_AZURE_URL = re.compile(rf"azure://(?P<account>[a-z0-9]{{3,24}})/(?P<container>[a-z0-9-]{{3,63}}){_PREFIX_AND_QUERY}")
# These are mistyped URLs, and Azure's connection strings.
_NOT_A_PATH = re.compile(r"(?i)s3:|azure:/|\w+://|(.*;)?(AccountKey|SharedAccessSignature)=")
_AZURE_PARAMETERS = {"endpoint": (r"https?://[A-Za-z0-9._:\[\]/-]+", "https://ACCOUNT.blob.core.usgovcloudapi.net")}
_S3_PARAMETERS = {  # the pattern of each value, and an example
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
    try:
        if match := _S3_URL.fullmatch(url):
            return _open_bucket(match, environment)
        if match := _AZURE_URL.fullmatch(url):
            return _open_container(match, environment)
    except ModuleNotFoundError:
        raise StoreError("S3 and Azure need the package obstore: install Oarlock with the extra `archive`") from None
    if not url or _NOT_A_PATH.match(url):
        raise StoreError(
            "the location must be the path of a directory, or a URL of the form s3://BUCKET/PREFIX or"
            " azure://ACCOUNT/CONTAINER/PREFIX, whose prefix consists of letters, digits and the characters ._-/"
        )
    return Folder(Path(url), url)


def _parameters(
    service: str, known: Mapping[str, tuple[str, str]], query: str | None, defaults: Mapping[str, str]
) -> dict[str, str]:
    parameters = {**defaults, **dict(parse_qsl(query or "", keep_blank_values=True))}
    for name, value in parameters.items():
        if name not in known:
            raise StoreError(
                f"an {service} URL has no parameter {name!r}: use {', '.join(known)}, and pass the credentials in"
                " environment variables"
            )
        pattern, example = known[name]
        if not re.fullmatch(pattern, value):
            raise StoreError(f"the {service} setting {name} is not valid: use a value such as {example}")
    return parameters


def _open_bucket(url: re.Match[str], environment: Mapping[str, str]) -> BackupStore:
    from oarlock.object_store.bucket import Bucket
    from oarlock.object_store.s3_client import BucketSettings

    defaults = {name: value for variable, name in _VARIABLES if (value := environment.get(variable, "").strip())}
    parameters = _parameters("S3", _S3_PARAMETERS, url["query"], defaults)
    settings = BucketSettings(
        bucket=url["bucket"],
        prefix=url["prefix"],
        endpoint=parameters.get("endpoint", "").rstrip("/") or None,
        region=parameters.get("region", "us-east-1"),
        checksums=parameters.get("checksums") != "false",
        virtual_hosted_style=parameters.get("virtual_hosted_style") == "true",
        ca_certificate=_read_ca("AWS_CA_BUNDLE", environment),
    )
    return Bucket(settings, "", environment)


def _open_container(url: re.Match[str], environment: Mapping[str, str]) -> BackupStore:
    from oarlock.object_store.azure_client import ContainerSettings
    from oarlock.object_store.bucket import Bucket

    settings = ContainerSettings(
        account=url["account"],
        container=url["container"],
        prefix=url["prefix"],
        endpoint=_parameters("Azure", _AZURE_PARAMETERS, url["query"], {}).get("endpoint"),
        ca_certificate=_read_ca("AZURE_CA_BUNDLE", environment),
    )
    return Bucket(settings, "", environment)


def _read_ca(variable: str, environment: Mapping[str, str]) -> bytes | None:
    file = environment.get(variable)
    try:
        return decode_text(Path(file).read_bytes(), f"the file {file} (from {variable})").encode() if file else None
    except ValueError as error:
        raise StoreError(str(error)) from None
    except OSError as error:
        raise StoreError(f"the file {file} (from {variable}) cannot be read: {error.strerror}") from None
