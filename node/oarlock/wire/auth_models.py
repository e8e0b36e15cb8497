"""Access rights: tokens and what they may do, as models."""

from __future__ import annotations

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

TokenName = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$", max_length=128)]
Prefix = Annotated[str, Field(max_length=1536)]
Prefixes = Annotated[list[Prefix], Field(max_length=32)]
Digest = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]


class PermissionsModel(BaseModel):
    """`read`, `write`, `lock`: what keys, and names of locks, begin with; an empty prefix is all. Who may write may
    lock. `call`: commands and queries of a machine of your own; `*` is all. `admin`: everything, and tokens."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    read: Prefixes = []
    write: Prefixes = []
    lock: Prefixes = []
    call: Annotated[list[Annotated[str, Field(min_length=1, max_length=128)]], Field(max_length=256)] = []
    admin: bool = False


class TokenRequest(PermissionsModel):
    """`sha256`: of a token `NAME.SECRET` that the caller has made itself: so it can be asked for again. `replace`: it
    takes the place of a token of that name."""

    name: TokenName
    ttl_seconds: Annotated[float | None, Field(ge=1, le=100 * 366 * 24 * 3600)] = None
    sha256: Digest | None = None
    replace: bool = False


class TokenResponse(BaseModel):
    name: str
    token: str | None  # shown this once; None if the caller has made it


class TokenModel(PermissionsModel):
    model_config = ConfigDict(extra="ignore", frozen=True)  # an older client reads a newer member

    name: str
    sha256: str
    expires_at: str | None = None  # RFC 3339


class TokensResponse(BaseModel):
    tokens: list[TokenModel]


class AuthRequest(BaseModel):
    """To turn access rights on takes an administrator's token, which is issued with it; to do it again, issues another.
    One of the same name is revoked."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    enabled: bool
    name: TokenName = "admin"
    sha256: Digest | None = None


class AuthResponse(BaseModel):
    enabled: bool
    token: str | None = None
