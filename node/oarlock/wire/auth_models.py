"""Defines the request and response bodies for managing authentication, client tokens and their permissions."""

from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

TokenName = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$", max_length=128)]
Prefix = Annotated[str, Field(max_length=1536)]
Prefixes = Annotated[list[Prefix], Field(max_length=32)]
Digest = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]


class PermissionsModel(BaseModel):
    """The permissions of a token.

    `read`, `write` and `lock` are lists of prefixes for keys and lock names. An empty prefix matches everything. The
    `write` permission includes the `lock` permission. `call` lists commands and queries of a custom state machine, and
    `*` matches all of them. `admin` grants every permission, including token management.
    """

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    read: Prefixes = []
    write: Prefixes = []
    lock: Prefixes = []
    call: Annotated[list[Annotated[str, Field(min_length=1, max_length=128)]], Field(max_length=256)] = []
    admin: bool = False


class TokenRequest(PermissionsModel):
    """A request to issue a token.

    To make the request safe to retry, the caller can generate a token of the form `NAME.SECRET` and send its hash in
    `sha256`. If `replace` is true, the new token replaces an existing token with the same name.

    If `certificate` is true, the token has no secret. A client then uses the token by presenting a verified certificate
    whose common name is `name`.
    """

    name: TokenName
    ttl_seconds: Annotated[float | None, Field(ge=1, le=100 * 366 * 24 * 3600)] = None
    sha256: Digest | None = None
    replace: bool = False
    certificate: bool | None = None

    @model_validator(mode="after")
    def _has_one_credential(self) -> Self:
        if self.certificate and self.sha256 is not None:
            raise ValueError("a certificate token has no secret, so sha256 must be omitted")
        return self


class TokenResponse(BaseModel):
    name: str
    token: str | None  # The token, which is shown only once. None if the caller generated it, or if it has no secret.


class TokenModel(PermissionsModel):
    model_config = ConfigDict(extra="ignore", frozen=True)  # An older client must be able to read newer responses.

    name: str
    sha256: str  # This is empty for a certificate token and for a user.
    certificate: bool = False
    user: bool = False  # True if the token was created through etcd's API, or imported from etcd.
    roles: list[str] = []  # `read` and `write` do not include the permissions of these roles.
    expires_at: str | None = None  # RFC 3339


class TokensResponse(BaseModel):
    tokens: list[TokenModel]


class AuthRequest(BaseModel):
    """A request to enable or disable authentication.

    A request to enable authentication always issues an administrator token, even if authentication is already enabled.
    An existing token with the same name is revoked.
    """

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    enabled: bool
    name: TokenName = "admin"
    sha256: Digest | None = None


class AuthResponse(BaseModel):
    enabled: bool
    token: str | None = None
