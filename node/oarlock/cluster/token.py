"""Decodes tokens that are stored in files or Secrets, generates client tokens, and computes token IDs."""

from __future__ import annotations

import codecs
import hashlib
import secrets
from typing import Final

SECRET_BYTES: Final = 32


def decode_token(data: bytes) -> str:
    """Decodes one token, regardless of the editor or operating system that saved it.

    The data may be UTF-8, or UTF-16 with a byte order mark. Surrounding whitespace and empty lines are ignored.
    Raises ValueError with a message that never includes the data.
    """
    utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        token = data.decode("utf-16" if utf16 else "utf-8-sig").strip()
    except UnicodeDecodeError:
        raise ValueError("the token is not valid UTF-8 or UTF-16 text") from None
    if not token:
        raise ValueError("the token is empty")
    if not token.isascii() or not token.isprintable() or " " in token:
        raise ValueError("the token must be one word of visible ASCII characters")
    return token


def generate_client_token(name: str) -> str:
    """Returns a new token of the form `NAME.SECRET`. NAME identifies the token, and is not secret."""
    return f"{name}.{secrets.token_urlsafe(SECRET_BYTES)}"


def token_id(token: str) -> str:
    """Returns a short hash that identifies a token without revealing it."""
    return hashlib.sha256(b"oarlock token " + token.encode()).hexdigest()[:16]
