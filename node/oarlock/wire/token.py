"""Tokens as text: the cluster's, whichever editor or system has saved it in a file or a Secret, and a client's."""

from __future__ import annotations

import codecs
import hashlib
import secrets
from typing import Final

SECRET_BYTES: Final = 32


def decode_token(data: bytes) -> str:
    """One token. A byte-order mark, UTF-16, white space and empty lines around it do not matter.

    Raises ValueError with a sentence that does not repeat what was read.
    """
    utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        token = data.decode("utf-16" if utf16 else "utf-8-sig").strip()
    except UnicodeDecodeError:
        raise ValueError("it is no text") from None
    if not token:
        raise ValueError("it is empty")
    if not token.isascii() or not token.isprintable() or " " in token:
        raise ValueError("it must be one word of visible ASCII characters")
    return token


def generate_client_token(name: str) -> str:
    """Its name tells whose it is; the rest is secret."""
    return f"{name}.{secrets.token_urlsafe(SECRET_BYTES)}"


def token_id(token: str) -> str:
    """Tells tokens apart without telling them."""
    return hashlib.sha256(b"oarlock token " + token.encode()).hexdigest()[:16]
