"""Derives a token's caller from its name. Idempotency keys belong to a caller (safety rule 30, idempotency records).

During a rotation, one application has two valid tokens, which need different names. A retry may use either of them, so
both must have the same caller. The rule is part of cluster version 6, because it decides the results of log entries.
"""

import re
from typing import Final

_GENERATION: Final = re.compile(r"(?<=.)__[0-9]+\Z")


def caller_of(token_name: str) -> str:
    """Returns `web` for the names `web`, `web__2` and `web__20270105`."""
    return _GENERATION.sub("", token_name)
