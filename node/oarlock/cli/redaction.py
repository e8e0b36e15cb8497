"""Removes tokens and passwords from messages, because messages end up in CI logs and bug reports.

Messages repeat what the user typed. Users sometimes give a token by mistake as a file name, as a token's name, or as an
extra argument. `output.py` and `command_base.py` therefore pass every message through this module.
"""

import os
import re
import sys
from itertools import pairwise

HIDDEN = "***"
SHORTEST_TOKEN = 8  # A shorter value could be an ordinary word of the message.

_URL_CREDENTIALS = re.compile(r"(?<=://)[^/\s]*@")
_CLIENT_SECRET = re.compile(r"(?<=\w\.)[A-Za-z0-9_-]{43}(?![A-Za-z0-9_-])")  # See `wire.token.generate_client_token`.
_LONG_WORD = re.compile(r"[A-Za-z0-9+/_=-]{20,}")


def redacted(text: str) -> str:
    """Returns the text without client tokens and without the credentials of URLs."""
    for token in _given_tokens():
        text = text.replace(token, HIDDEN)
    text = _CLIENT_SECRET.sub(lambda match: HIDDEN if _mixes_case(match[0]) else match[0], text)
    return without_credentials(text)


def without_credentials(text: str) -> str:
    """Returns the text with the `user:password@` part of every URL hidden."""
    return _URL_CREDENTIALS.sub(f"{HIDDEN}@", text)


def redacted_usage(text: str) -> str:
    """Works like `redacted`, but also hides possible cluster tokens, because a usage error can repeat any argument."""
    return _LONG_WORD.sub(lambda match: HIDDEN if resembles_token(match[0]) else match[0], redacted(text))


def resembles_token(word: str) -> bool:
    """Returns True if the word could be a token: it looks like random hex or base64, and is not a local path."""
    if not _LONG_WORD.fullmatch(word) or os.path.lexists("/".join(word.split("/")[: 2 if word[0] == "/" else 1])):
        return False
    return _mixes_case(word) or any(c.isdigit() for c in word)


def _mixes_case(word: str) -> bool:
    return word not in (word.lower(), word.upper())


def _given_tokens() -> list[str]:
    tokens = [os.environ.get("OARLOCK_CLIENT_TOKEN", "")]
    tokens += [value for option, value in pairwise(sys.argv) if option == "--token"]
    tokens += [argument.removeprefix("--token=") for argument in sys.argv if argument.startswith("--token=")]
    return [word for text in tokens for word in text.split() if len(word) >= SHORTEST_TOKEN]
