"""Locations of stored backups on the command line, and the options with which a store is reached."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from oarlock.cli.output import USAGE, CommandError
from oarlock_kubectl.options import optional_name


def _option(text: str, *names: str, **settings: Any) -> Any:
    return typer.Option(*names, help=text, rich_help_panel="Access to the store", **settings)


EndpointOption = Annotated[str, _option("For s3://, the URL of the service. The default is Amazon's.")]
RegionOption = Annotated[str, _option("For s3://, the region.")]
CredentialsOption = Annotated[str, _option("For s3://, the Secret with the credentials.", callback=optional_name)]
HostedOption = Annotated[bool, _option("For s3://, put the bucket into the host name.", "--virtual-hosted-style")]
AccountOption = Annotated[
    str, _option("ServiceAccount of the pods that read the store.", "--service-account", callback=optional_name)
]
ImageOption = Annotated[
    str, _option("Image of the pod that lists the store. The default is the operator's.", "--operator-image")
]
OverridesOption = Annotated[str, _option("A strategic merge patch, in JSON, for the pod that lists the store.")]


def s3_settings(endpoint: str, region: str, credentials: str, hosted: bool) -> dict[str, Any]:
    return {"endpoint": endpoint, "region": region, "credentialsSecretName": credentials, "virtualHostedStyle": hosted}


def located(location: str, s3: Mapping[str, Any], *, root: bool = False) -> dict[str, Any]:
    """Returns a location as a `destination`. `root` permits a whole bucket or claim. Raises CommandError."""
    kind, _, rest = location.partition("://")
    name, directory = rest.partition("/")[0], directory_of(location)
    if kind not in ("pvc", "s3") or not name or not (directory or root):
        hint = "" if root else ", or add --latest"
        text = f"{location} is not the location of a backup: write pvc://CLAIM/DIRECTORY or s3://BUCKET/DIRECTORY{hint}"
        raise CommandError(text, USAGE)
    if kind == "pvc":
        return {"persistentVolumeClaim": {"claimName": name, "path": directory}}
    return {"s3": {"bucket": name, "prefix": directory, **{key: value for key, value in s3.items() if value}}}


def directory_of(location: str) -> str:
    return location.partition("://")[2].partition("/")[2].strip("/")


def below(location: str, directory: str) -> str:
    return "/".join(filter(None, (location.rstrip("/"), directory)))


def at(destination: Mapping[str, Any], directory: str) -> dict[str, Any]:
    """Returns the same bucket or claim with a different directory."""
    if destination.get("s3"):
        return {"s3": {**destination["s3"], "prefix": directory}}
    return {"persistentVolumeClaim": {**destination["persistentVolumeClaim"], "path": directory}}
