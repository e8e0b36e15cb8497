"""The program that backup and restore Jobs run, as `python -m oarlock_operator.backups`.

It reads its instructions from the environment variable `OARLOCK_BACKUP` and does not use the Kubernetes API. It writes
its result to the Pod's termination message, and reports its progress over HTTP on `PROGRESS_PORT`. On SIGTERM, it
deletes any partially written file and exits.
"""

import asyncio
import os
import signal
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

import structlog

from oarlock.base.http_clients import AsyncHttpClient
from oarlock.object_store.interface import StoreError

from .. import logs, names
from ..admin_client import MemberClient, MemberError
from ..api.spec import Spec
from ..state.observed import Endpoint
from ..state.timing import timing_of_spec
from . import listing_format
from .job_protocol import NAMESPACE_VARIABLE, ORDER_VARIABLE, SECRETS, JobOrder, JobOutcome, JobProgress
from .worker import archives, listing
from .worker.run_backup import take_backup
from .worker.run_restore import restore
from .worker.stored_backups import AttemptFailed, delete_backup, find_backup
from .worker.stores import open_store

log = structlog.get_logger(__name__)

TERMINATION_LOG = "/dev/termination-log"
MAX_MESSAGE_LENGTH = 1500  # in characters; Kubernetes truncates the entire termination message to 4096 bytes


class ProgressServer:
    """Responds to every HTTP request with the progress of the backup."""

    def __init__(self) -> None:
        self._progress = JobProgress()

    def record(self, sent: int, size: int) -> None:
        self._progress = JobProgress(transferred_bytes=sent, size_bytes=size)

    async def respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        body = self._progress.model_dump_json().encode()
        head = f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        try:
            async with asyncio.timeout(5):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(head.encode() + b"Connection: close\r\n\r\n" + body)
                await writer.drain()
        except OSError, EOFError, TimeoutError, asyncio.LimitOverrunError:
            pass
        finally:
            writer.close()


async def execute_order(
    order: JobOrder, environment: Mapping[str, str], members: MemberClient, progress_server: ProgressServer
) -> JobOutcome:
    """Performs the Job's task. If a member or the store fails, the failure is returned instead of being raised."""
    location = ""
    if order.namespace and environment.get(NAMESPACE_VARIABLE, order.namespace) != order.namespace:
        return JobOutcome(
            reason="Copied", message=f"this Job was copied from the namespace {order.namespace}, so it did nothing"
        )
    try:
        backup_store = open_store(order.destination, order.directory, environment)
        location = backup_store.location
        if order.action == "delete":
            await delete_backup(order, backup_store)
            return JobOutcome(location=location)
        if order.action == "find":
            return await find_backup(order, backup_store)
        if order.action == "list":
            for line in listing_format.encode(await listing.list_entries(backup_store)):
                print(line, flush=True)
            return JobOutcome(location=location)
        if order.action == "rehearse":
            for line in listing_format.encode([await archives.rehearse(order.destination, order.target)]):
                print(line, flush=True)
            return JobOutcome(location=location)
        token, authorities = _read_secret("token").strip(), _read_secret("ca.crt")
        timing = timing_of_spec(Spec.model_validate(order.spec or {}))
        endpoints = [
            Endpoint(
                address.host,
                token,
                address.host if address.tls else "",
                authorities if address.tls else "",
                timing=timing,
            )
            for address in order.members
        ]
        if order.action == "restore":
            return JobOutcome(location=location, restored=await restore(order, endpoints[0], members, backup_store))
        backup_manifest = await take_backup(
            order, endpoints, members, backup_store, lambda: datetime.now(UTC), progress_server.record
        )
        return JobOutcome(location=location, taken=backup_manifest)
    except AttemptFailed as error:
        reason, why = error.reason, str(error)
    except MemberError as error:
        reason, why = "MemberFailed", str(error)
    except StoreError as error:
        reason, why = "StorageFailed", str(error)
    return JobOutcome(location=location, reason=reason, message=why[:MAX_MESSAGE_LENGTH])


def _read_secret(name: str) -> str:
    file = Path(SECRETS) / name
    return file.read_text("utf-8-sig") if file.exists() else ""


async def main() -> int:
    order = JobOrder.model_validate_json(os.environ[ORDER_VARIABLE])
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    progress_server, members = ProgressServer(), MemberClient(AsyncHttpClient(trust_env=False))
    server = await asyncio.start_server(progress_server.respond, None, names.PROGRESS_PORT)
    try:
        log.info("backup_job_started", action=order.action, backup=order.backup)
        outcome = await execute_order(order, os.environ, members, progress_server)
    except asyncio.CancelledError:
        outcome = JobOutcome(reason="Ended", message="the Job's Pod was terminated")
    finally:
        server.close()
        await members.close()
    if outcome.taken is not None:  # The spec may not fit into a termination message.
        outcome = outcome.model_copy(update={"taken": outcome.taken.model_copy(update={"spec": None})})
    log.info("backup_job_ended", **outcome.model_dump(exclude_defaults=True))
    with open(TERMINATION_LOG, "w") as file:  # noqa: ASYNC230  # No other task is running at this point.
        file.write(outcome.model_dump_json(exclude_defaults=True))
    return 1 if outcome.reason else 0


if __name__ == "__main__":
    logs.configure("INFO", "json")
    os.umask(os.umask(0) | 0o007)  # A backup contains all data, so only its owner and the Pod's fsGroup may read it.
    sys.exit(asyncio.run(main()))
