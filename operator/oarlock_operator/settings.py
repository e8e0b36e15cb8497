"""Defines the operator's settings, which it reads once at startup from `OARLOCK_OPERATOR_*` environment variables."""

import re
import secrets
import socket
from typing import Literal

from pydantic import Field, ValidationInfo, field_validator
from pydantic_settings import BaseSettings, SettingsConfigDict

from oarlock.version import __version__

PREFIX = "OARLOCK_OPERATOR_"
NODE_REPOSITORY = "localhost/oarlock/node"
OPERATOR_REPOSITORY = "localhost/oarlock/operator"


class CannotStart(Exception):
    """The operator cannot start because of its environment or configuration. The message is shown to the user."""


class MustRestart(Exception):
    """The operator process must exit so that Kubernetes restarts it. The message gives the reason."""


class Settings(BaseSettings):
    model_config = SettingsConfigDict(env_prefix=PREFIX, frozen=True)

    node_image: str = Field(
        default=f"{NODE_REPOSITORY}:{__version__}", description="Member image to use if spec.image is unset."
    )
    node_repository_chosen: bool = Field(
        default=False, description="Whether existing clusters move to node_image even if it has the default repository."
    )
    image: str = Field(
        default=f"{OPERATOR_REPOSITORY}:{__version__}", description="The operator's image, also used by backup Jobs."
    )
    namespace: str = Field(default="", description="Namespace that the operator runs in. Empty outside a Pod.")
    watch_namespace: str = Field(default="", description="Namespaces to manage, separated by commas. Empty means all.")
    leader_lease: str = Field(default="", description="Name of the Lease with which replicas elect their leader.")
    leader_lease_metadata: dict[Literal["labels", "annotations"], dict[str, str]] = Field(
        default={}, description="JSON object with the labels and annotations of the Lease for the leader election."
    )
    host: str = Field(default="", description="Listen address for metrics and probes. Empty means all addresses.")
    port: int = Field(default=8080, ge=0, le=65_535, description="Listen port for metrics and probes.")
    rolling_clusters: int = Field(default=3, ge=1, description="Maximum number of concurrent rolling updates.")
    log_format: str = Field(default="json", pattern="^(json|console)$")
    log_level: str = Field(default="INFO", pattern="^(DEBUG|INFO|WARNING|ERROR)$")
    identity: str = Field(
        # A restarted container keeps its host name. The suffix stops a new process from using the old process's Leases.
        default_factory=lambda: f"{socket.gethostname()}-{secrets.token_hex(4)}",
        description="Holder identity of this process in the clusters' Leases. It must be unique.",
    )

    @property
    def keeps_repositories(self) -> bool:
        """True if the user has not chosen the repository of `node_image` (`diagnosis/kept_image.py`)."""
        return not self.node_repository_chosen and self.node_image.rpartition(":")[0] == NODE_REPOSITORY

    @field_validator("watch_namespace")
    @classmethod
    def _normalize_namespaces(cls, value: str) -> str:
        namespaces = [namespace.strip() for namespace in value.split(",")] if value else []
        if not all(re.fullmatch("[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?", namespace) for namespace in namespaces):
            raise ValueError("expected names of namespaces that are separated by commas, such as team-a,team-b")
        return ",".join(dict.fromkeys(namespaces))

    @field_validator("leader_lease")
    @classmethod
    def _require_namespace(cls, value: str, info: ValidationInfo) -> str:
        if value and not info.data.get("namespace"):
            raise ValueError(f"also set {PREFIX}NAMESPACE, because the Lease is in the operator's namespace")
        return value
