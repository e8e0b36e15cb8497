"""Reads a member's cluster token files, and reloads them so that the token can be rotated without a restart.

One file contains the token that the member sends. There may be more files, each with an additional token that the
member accepts for as long as the file exists. If a file cannot be used, the tokens stay unchanged and the error is
logged once.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from oarlock.cli.output import CommandError
from oarlock.cli.redaction import resembles_token
from oarlock.cluster.token import decode_token

if TYPE_CHECKING:
    from oarlock.peers.tokens import ClusterTokens

EVERY_SECONDS = 5.0
MAX_FILE_BYTES = 64 * 1024


def read_token(path: Path) -> str:
    """Returns the token in a file. Raises CommandError."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise ValueError(f"it is larger than {MAX_FILE_BYTES // 1024} KiB")
        return decode_token(data)
    except OSError as e:
        if resembles_token(str(path)):
            text = f"the token file cannot be read: {e.strerror}. Give the path of a file, not the token itself"
        else:
            text = f"the token file {path} cannot be read: {e.strerror}"
        raise CommandError(text, reason="file_error") from None
    except ValueError as e:
        raise CommandError(f"the token file {path} does not contain a valid token: {e}", reason="file_error") from None


def _is_absent(path: Path) -> bool:
    """Returns True if the file does not exist.

    Returns False for any other error, so that the caller tries to read the file and reports the cause.
    """
    try:
        path.stat()
    except OSError as e:
        return isinstance(e, (FileNotFoundError, NotADirectoryError))
    return False


def read_tokens(sent: Path, accepted: Sequence[Path]) -> tuple[str, ...]:
    """Returns the distinct cluster tokens that the member accepts. Raises CommandError.

    The first token comes from the file `sent`. The member also sends that token with its own requests.
    """
    return tuple(dict.fromkeys((read_token(sent), *(read_token(file) for file in accepted if not _is_absent(file)))))


async def reload_tokens(tokens: ClusterTokens, sent: Path, accepted: Sequence[Path]) -> None:
    """Reloads the token files periodically until the task is canceled."""
    import asyncio  # Every command reads tokens with this module, but only a member needs an event loop.

    from oarlock.base.event_logging import log

    reported = ""
    while True:
        await asyncio.sleep(EVERY_SECONDS)
        try:
            reloaded = await asyncio.to_thread(read_tokens, sent, accepted)
        except CommandError as error:
            if str(error) != reported:
                log.warning("tokens_not_reloaded", why=str(error))
            reported = str(error)
            continue
        reported = ""
        if reloaded != tokens.known:
            tokens.change(*reloaded)
            log.info("tokens_reloaded", accepted=len(tokens.known))
