"""What the operator is told by its environment (`OARLOCK_OPERATOR_*`), once, at start."""

from __future__ import annotations

import secrets
import socket

from pydantic import Field
from pydantic_settings import BaseSettings, SettingsConfigDict

PREFIX = "OARLOCK_OPERATOR_"


class CannotStart(Exception):
    """The operator's surroundings keep it from starting. Its text is a sentence for a person."""


class MustRestart(Exception):
    """The operator cannot continue in this process. The message says why."""


class Settings(BaseSettings):
    model_config = SettingsConfigDict(env_prefix=PREFIX, frozen=True)

    node_image: str = Field(default="oarlock/node:0.2.0", description="Default image of the members.")
    image: str = Field(default="oarlock/operator:0.2.0", description="The operator's own image: Jobs run it, too.")
    namespace: str = Field(default="", description="The operator's own namespace; empty outside a pod.")
    watch_namespace: str = Field(default="", description="Manage RaftClusters in this namespace only.")
    host: str = Field(default="", description="Address of the port for metrics and liveness; all if empty.")
    port: int = Field(default=8080, ge=0, le=65_535, description="Port for metrics and liveness.")
    rolling_clusters: int = Field(default=3, ge=1, description="How many clusters may be in a rolling update at once.")
    log_format: str = Field(default="json", pattern="^(json|console)$")
    log_level: str = Field(default="INFO", pattern="^(DEBUG|INFO|WARNING|ERROR)$")
    identity: str = Field(
        # A restarted container has its predecessor's host name and must not take its Lease for its own.
        default_factory=lambda: f"{socket.gethostname()}-{secrets.token_hex(4)}",
        description="Name of this process in the Leases; it must be unique.",
    )
