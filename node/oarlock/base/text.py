"""Decodes the text that users provide in files, such as tokens, certificates, keys and transactions."""


def decode_text(data: bytes, subject: str) -> str:
    """Decodes UTF-8 with an optional byte order mark.

    Raises ValueError with a message that starts with `subject`, and never quotes the data, which may be a secret.
    """
    try:
        return data.replace(b"\0", b"\xff").decode("utf-8-sig")  # A NUL is valid UTF-8, but it does not occur in text.
    except UnicodeDecodeError as error:
        position = position_after(error.object[: error.start].decode())
        raise ValueError(
            f"{subject} is not UTF-8 at {position}; if it is in UTF-16 or another encoding, save it as UTF-8"
        ) from None


def position_after(text: str) -> str:
    lines = text.split("\n")
    return f"line {len(lines)}, column {len(lines[-1]) + 1}"
