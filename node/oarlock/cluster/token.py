"""Decodes tokens that are stored in files or Secrets, generates client tokens, and computes token IDs."""

import hashlib
import secrets
from typing import Final

from oarlock.base.text import decode_text

SECRET_BYTES: Final = 32
MIN_NEW_TOKEN_CHARACTERS: Final = 16


def decode_token(data: bytes) -> str:
    """Decodes one token, and ignores the whitespace around it. Raises ValueError, which never includes the data."""
    token = decode_text(data, "the token").strip()
    if not token:
        raise ValueError("the token is empty")
    if not token.isascii() or not token.isprintable() or " " in token:
        raise ValueError("the token must be one word of visible ASCII characters")
    return token


def check_new_token(token: str) -> None:
    """Raises ValueError if `token` is too short for a new cluster. An existing cluster keeps its token."""
    if len(token) < MIN_NEW_TOKEN_CHARACTERS:
        raise ValueError(
            f"the cluster token of a new cluster needs at least {MIN_NEW_TOKEN_CHARACTERS} characters, because it"
            " grants access to all data; generate a random token"
        )


def generate_client_token(name: str) -> str:
    """Returns a new token of the form `NAME.SECRET`. NAME identifies the token, and is not secret."""
    return f"{name}.{secrets.token_urlsafe(SECRET_BYTES)}"


def token_id(token: str) -> str:
    """Returns a short hash that identifies a token without revealing it."""
    return hashlib.sha256(b"oarlock token " + token.encode()).hexdigest()[:16]
