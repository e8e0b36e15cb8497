"""Parses backup locations from the command line, and defines the options that give access to a backup store."""

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from oarlock.cli.output import USAGE, CommandError
from oarlock_kubectl.options import optional_name


def _option(text: str, *names: str, **settings: Any) -> Any:
    return typer.Option(*names, help=text, rich_help_panel="Access to the backup store", **settings)


EndpointOption = Annotated[
    str, _option("URL of the storage service. The default is Amazon S3, or Azure's public cloud.")
]
RegionOption = Annotated[str, _option("Region of the bucket, for an s3:// location. The default is us-east-1.")]
CredentialsOption = Annotated[
    str,
    _option(
        "Name of the Secret with the credentials for an s3:// or azure:// location.",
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


def access_settings(endpoint: str, region: str, credentials: str, hosted: bool) -> dict[str, Any]:
    return {"endpoint": endpoint, "region": region, "credentialsSecretName": credentials, "virtualHostedStyle": hosted}


def parse_location(location: str, access: Mapping[str, Any], *, root: bool = False) -> dict[str, Any]:
    """Converts a pvc://, s3:// or azure:// URL to the `destination` field of a RaftBackup. Raises CommandError.

    The URL must include a directory, unless `root` is True. `access` is the result of `access_settings`.
    """
    if "?" in location:  # The message omits the URL, because its query may be a SAS token.
        raise CommandError("a location has no query: use the options --endpoint and --credentials instead", USAGE)
    kind, names, directory = _split(location)
    if not names or not all(names.values()) or not (directory or root):
        forms = "pvc://CLAIM/DIRECTORY, s3://BUCKET/DIRECTORY or azure://ACCOUNT/CONTAINER/DIRECTORY"
        hint = "" if root else ", or add --latest"
        raise CommandError(f"{location} is not the location of a backup: use {forms}{hint}", USAGE)
    if kind == "pvc":
        return {"persistentVolumeClaim": {**names, "path": directory}}
    given = {key: value for key, value in access.items() if value}
    if kind == "azure" and given.keys() & {"region", "virtualHostedStyle"}:
        raise CommandError("--region and --virtual-hosted-style apply only to an s3:// location: omit them", USAGE)
    return {kind: {**names, "prefix": directory, **given}}


def _split(location: str) -> tuple[str, dict[str, str], str]:
    """Returns the URL's scheme, the fields that name its store, and its directory."""
    kind, _, rest = location.partition("://")
    names = {}
    for field in {"pvc": ["claimName"], "s3": ["bucket"], "azure": ["account", "container"]}.get(kind, ()):
        names[field], _, rest = rest.partition("/")
    return kind, names, rest.strip("/")


def directory_of(location: str) -> str:
    return _split(location)[2]


def join_location(location: str, directory: str) -> str:
    return "/".join(filter(None, (location.rstrip("/"), directory)))


def replace_directory(destination: Mapping[str, Any], directory: str) -> dict[str, Any]:
    """Returns a destination in the same store as `destination`, but with a different directory."""
    for kind in ("s3", "azure"):
        if destination.get(kind):
            return {kind: {**destination[kind], "prefix": directory}}
    return {"persistentVolumeClaim": {**destination["persistentVolumeClaim"], "path": directory}}
