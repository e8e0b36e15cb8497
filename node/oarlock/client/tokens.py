"""Normalizes a client token from a file, a Secret or an environment variable. No error message contains the token."""

from __future__ import annotations

_BYTE_ORDER_MARKS = ("\ufeff", "\udcef\udcbb\udcbf")  # the second is how an ASCII locale decodes the UTF-8 mark


def clean_token(text: str) -> str:
    """Returns the token without a byte-order mark or surrounding whitespace. The result may be empty.

    Raises ValueError if the token cannot be sent in an HTTP header.
    """
    for mark in _BYTE_ORDER_MARKS:
        text = text.removeprefix(mark)
    token = text.strip()
    if len(token.split()) > 1:
        raise ValueError("the client token contains a space or a line break; give exactly one token, on one line")
    if not token.isascii() or not token.isprintable():
        raise ValueError("the client token contains a character that is not visible ASCII; copy the token again")
    return token
