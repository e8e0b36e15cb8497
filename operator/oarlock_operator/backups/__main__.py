"""The program that backup and restore Jobs run, as `python -m oarlock_operator.backups`.

It reads its instructions from the environment variable `OARLOCK_BACKUP` and does not use the Kubernetes API. It writes
its result to the Pod's termination message, and reports its progress over HTTP on `PROGRESS_PORT`. On SIGTERM, it
deletes any partially written file and exits.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

import httpx
import structlog

from .. import logs, names
from ..admin_client import MemberClient, MemberError
from ..api.spec import Spec
from ..state.observed import Endpoint
from ..state.timing import timing_of_spec
from . import listing_format
from .job_protocol import NAMESPACE_VARIABLE, ORDER_VARIABLE, SECRETS, JobOrder, JobOutcome, JobProgress
from .worker import listing
from .worker.run_backup import take
from .worker.run_restore import restore
from .worker.stored_backups import AttemptFailed, delete, find
from .worker.stores import StoreError, store

log = structlog.get_logger(__name__)

LAST_WORDS = "/dev/termination-log"
MAX_WORDS = 1500  # in characters; Kubernetes truncates the entire termination message to 4096 bytes


class ProgressServer:
    """Responds to every HTTP request with the progress of the backup."""

    def __init__(self) -> None:
        self._progress = JobProgress()

    def note(self, sent: int, size: int) -> None:
        self._progress = JobProgress(transferred_bytes=sent, size_bytes=size)

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        body = self._progress.model_dump_json().encode()
        head = f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        try:
            async with asyncio.timeout(5):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(head.encode() + b"Connection: close\r\n\r\n" + body)
                await writer.drain()
        except (OSError, EOFError, TimeoutError, asyncio.LimitOverrunError):
            pass
        finally:
            writer.close()


async def carry_out(
    order: JobOrder, environment: Mapping[str, str], members: MemberClient, speaker: ProgressServer
) -> JobOutcome:
    """Performs the Job's task. If a member or the store fails, the failure is returned instead of being raised."""
    location = ""
    if order.namespace and environment.get(NAMESPACE_VARIABLE, order.namespace) != order.namespace:
        return JobOutcome(
            reason="Copied", message=f"this Job was copied from the namespace {order.namespace}, so it did nothing"
        )
    try:
        kept = store(order.destination, order.directory, environment)
        location = kept.location
        if order.action == "delete":
            await delete(order, kept)
            return JobOutcome(location=location)
        if order.action == "find":
            return await find(order, kept)
        if order.action == "list":
            for line in listing_format.encode(await listing.entries(kept)):
                print(line, flush=True)
            return JobOutcome(location=location)
        token, authorities = _secret("token").strip(), _secret("ca.crt")
        timing = timing_of_spec(Spec.model_validate(order.spec or {}))
        endpoints = [
            Endpoint(one.host, token, one.host if one.tls else "", authorities if one.tls else "", timing=timing)
            for one in order.members
        ]
        if order.action == "restore":
            return JobOutcome(location=location, restored=await restore(order, endpoints[0], members, kept))
        taken = await take(order, endpoints, members, kept, lambda: datetime.now(UTC), speaker.note)
        return JobOutcome(location=location, taken=taken)
    except AttemptFailed as error:
        reason, why = error.reason, str(error)
    except MemberError as error:
        reason, why = "MemberFailed", str(error)
    except StoreError as error:
        reason, why = "StorageFailed", str(error)
    return JobOutcome(location=location, reason=reason, message=why[:MAX_WORDS])


def _secret(name: str) -> str:
    file = Path(SECRETS) / name
    return file.read_text() if file.exists() else ""


async def main() -> int:
    order = JobOrder.model_validate_json(os.environ[ORDER_VARIABLE])
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    speaker, members = ProgressServer(), MemberClient(httpx.AsyncClient(trust_env=False))
    server = await asyncio.start_server(speaker.answer, None, names.PROGRESS_PORT)
    try:
        log.info("backup_job_started", action=order.action, backup=order.backup)
        outcome = await carry_out(order, os.environ, members, speaker)
    except asyncio.CancelledError:
        outcome = JobOutcome(reason="Ended", message="the Job's Pod was terminated")
    finally:
        server.close()
        await members.close()
    if outcome.taken is not None:  # The spec may not fit into a termination message.
        outcome = outcome.model_copy(update={"taken": outcome.taken.model_copy(update={"spec": None})})
    log.info("backup_job_ended", **outcome.model_dump(exclude_defaults=True))
    with open(LAST_WORDS, "w") as file:  # noqa: ASYNC230  # No other task is running at this point.
        file.write(outcome.model_dump_json(exclude_defaults=True))
    return 1 if outcome.reason else 0


if __name__ == "__main__":
    logs.configure("INFO", "json")
    sys.exit(asyncio.run(main()))
