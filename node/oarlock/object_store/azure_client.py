"""Configures obstore's client for Azure Blob Storage from a destination and the `AZURE_*` variables."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from obstore.store import AzureStore

from oarlock.object_store.client_settings import checked_text, checked_url, creating_client, read_variables
from oarlock.object_store.interface import NoCredentials, StoreError

KEY, SAS_TOKEN, AUTHORITY = "AZURE_STORAGE_KEY", "AZURE_STORAGE_SAS_TOKEN", "AZURE_AUTHORITY_HOST"
WORKLOAD_IDENTITY = ("AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE")  # AKS sets these.
PUBLIC_AUTHORITY = "https://login.microsoftonline.com"
_FORMATS = {  # the pattern of each value, and its description
    KEY: (
        r"([A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]{2}",
        "only the complete account key, and not a connection string",
    ),
    SAS_TOKEN: (r"\??(?=(.*&)?sig=)[a-z]+=[^&\s]*(&[a-z]+=[^&\s]*)*", "only the token, as in sv=...&sig=..."),
    "AZURE_TENANT_ID": (r"[A-Za-z0-9.-]+", "the ID of a tenant"),
}


@dataclass(frozen=True, slots=True)
class ContainerSettings:
    account: str
    container: str
    prefix: str = ""
    endpoint: str | None = None  # None means the account's endpoint in Azure's public cloud.
    ca_certificate: bytes | None = None  # in PEM format


def create_azure_client(
    destination: ContainerSettings, environment: Mapping[str, str], *, is_reader: bool = False, **settings: Any
) -> AzureStore:
    """Raises StoreError. See `creating_client` for the use with threads."""
    settings |= _choose_credentials(read_variables(environment))
    if destination.endpoint is not None:
        example = f"https://{destination.account}.blob.core.windows.net"
        settings["endpoint"] = checked_url("the Azure endpoint", destination.endpoint.rstrip("/"), example)
        if urlsplit(settings["endpoint"]).path not in ("", f"/{destination.account}"):  # Azurite needs the second form.
            raise StoreError(f"the Azure endpoint must name the account, without a container, as in {example}")
    with creating_client(
        f"the container {destination.container}", destination.ca_certificate, is_reader=is_reader
    ) as options:
        return AzureStore(destination.container, account_name=destination.account, client_options=options, **settings)


def _choose_credentials(given: Mapping[str, str]) -> dict[str, str]:
    """The result always names a type, because obstore would otherwise fall back to the managed identity of the host."""
    if KEY in given and SAS_TOKEN in given:
        raise StoreError(f"both {KEY} and {SAS_TOKEN} are set: remove one of them")
    if KEY in given:
        return {"credential_type": "access_key", "account_key": _checked(KEY, given[KEY])}
    if SAS_TOKEN in given:
        return {"credential_type": "sas_token", "sas_key": _checked(SAS_TOKEN, given[SAS_TOKEN])}
    if not all(name in given for name in WORKLOAD_IDENTITY):
        raise NoCredentials(f"there are no Azure credentials: set {KEY} or {SAS_TOKEN}")
    authority = checked_url(AUTHORITY, given.get(AUTHORITY, PUBLIC_AUTHORITY).rstrip("/"), PUBLIC_AUTHORITY)
    identity = {name.lower(): _checked(name, given[name]) for name in WORKLOAD_IDENTITY}
    return {"credential_type": "workload_identity", "authority_host": authority, **identity}


def _checked(name: str, value: str) -> str:
    pattern, expected = _FORMATS.get(name, (".*", ""))
    if not re.fullmatch(pattern, checked_text(name, value)):
        raise StoreError(f"{name} is not valid: it must contain {expected}")
    return value
