"""Parses backup locations from the command line, and defines the options that give access to a backup store."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from oarlock.cli.output import USAGE, CommandError
from oarlock_kubectl.options import optional_name


def _option(text: str, *names: str, **settings: Any) -> Any:
    return typer.Option(*names, help=text, rich_help_panel="Access to the backup store", **settings)


EndpointOption = Annotated[str, _option("URL of the S3 service, for an s3:// location. The default is Amazon S3.")]
RegionOption = Annotated[str, _option("Region of the bucket, for an s3:// location. The default is us-east-1.")]
CredentialsOption = Annotated[
    str,
    _option(
        "Name of the Secret that contains AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, for an s3:// location.",
        callback=optional_name,
    ),
]
HostedOption = Annotated[
    bool,
    _option(
        "Put the bucket name in the host name instead of the path, for an s3:// location.", "--virtual-hosted-style"
    ),
]
AccountOption = Annotated[
    str, _option("ServiceAccount of the Pods that read the backup store.", "--service-account", callback=optional_name)
]
ImageOption = Annotated[
    str,
    _option("Image of the Pod that lists the backup store. The default is the operator's image.", "--operator-image"),
]
OverridesOption = Annotated[
    str, _option("Strategic merge patch, in JSON, to apply to the Pod that lists the backup store.")
]


def name_or_location(source: str) -> str | None:
    """Validates an option that takes either the name of an object or a URL."""
    return source if "://" in source else optional_name(source)


def s3_settings(endpoint: str, region: str, credentials: str, hosted: bool) -> dict[str, Any]:
    return {"endpoint": endpoint, "region": region, "credentialsSecretName": credentials, "virtualHostedStyle": hosted}


def parse_location(location: str, s3: Mapping[str, Any], *, root: bool = False) -> dict[str, Any]:
    """Converts a pvc:// or s3:// URL to the `destination` field of a RaftBackup. Raises CommandError.

    The URL must include a directory. If `root` is True, a bucket or PVC without a directory is accepted too.
    """
    kind, _, rest = location.partition("://")
    name, directory = rest.partition("/")[0], directory_of(location)
    if kind not in ("pvc", "s3") or not name or not (directory or root):
        hint = "" if root else ", or add --latest"
        text = f"{location} is not the location of a backup: use pvc://CLAIM/DIRECTORY or s3://BUCKET/DIRECTORY{hint}"
        raise CommandError(text, USAGE)
    if kind == "pvc":
        return {"persistentVolumeClaim": {"claimName": name, "path": directory}}
    return {"s3": {"bucket": name, "prefix": directory, **{key: value for key, value in s3.items() if value}}}


def directory_of(location: str) -> str:
    return location.partition("://")[2].partition("/")[2].strip("/")


def join_location(location: str, directory: str) -> str:
    return "/".join(filter(None, (location.rstrip("/"), directory)))


def replace_directory(destination: Mapping[str, Any], directory: str) -> dict[str, Any]:
    """Returns a destination in the same bucket or PVC as `destination`, but with a different directory."""
    if destination.get("s3"):
        return {"s3": {**destination["s3"], "prefix": directory}}
    return {"persistentVolumeClaim": {**destination["persistentVolumeClaim"], "path": directory}}
