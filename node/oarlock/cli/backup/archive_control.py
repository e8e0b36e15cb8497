"""Implements the commands that instruct an archiver through its store: `archive request-base` and `take-over`."""

import asyncio
from collections.abc import Coroutine
from typing import Annotated, Any

import typer

from oarlock.archive.catalog import Catalog
from oarlock.archive.names import BASE_REQUEST, OWNER, BaseName, parse_name
from oarlock.archive.objects import load_catalog, read_text
from oarlock.cli.backup.archive_access import ArchiveArgument, open_store
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import OutputOption, TimeoutOption
from oarlock.cli.output import UNKNOWN, CommandError, Output, print_change, print_note
from oarlock.object_store.interface import BackupStore, StoreError

POLL_SECONDS = 1.0


def request_base(url: ArchiveArgument, timeout: TimeoutOption = 3600.0, output: OutputOption = Output.TEXT) -> None:
    """Make the running archiver take a new base, and wait until it is stored.

    The points after a new base need no earlier object. Request one if `oarlock archive verify` has found damage.

    Example:

      oarlock archive request-base s3://backups/prod
    """
    timeline, base = _run(_request_base(open_store(url), timeout))
    print_note(f"the archiver has stored a base of {timeline} at revision {base.revision}")
    print_change("", {"timeline": timeline, "revision": base.revision}, output)


def take_over(
    url: ArchiveArgument,
    owner: Annotated[str, typer.Option(help="The --owner of the archiver that will write the archive.")],
    force: Annotated[bool, typer.Option("--force", help="Take over even if the archive is being written.")] = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """Give an archive to another installation.

    Use this command only if the former installation is permanently gone. Its archiver stops writing within a minute.
    The new owner's retention then also applies to the existing timelines.

    Example:

      oarlock archive take-over s3://backups/prod --owner prod-2
    """
    owner = argument_text(owner, "--owner").strip()
    former = _run(_take_over(open_store(url), owner, force=force))
    print_note(f"the owner of the archive is {owner!r}" + ("" if former in (None, owner) else f", not {former!r}"))
    print_change("", {"owner": owner, "former_owner": former}, output)


def _run[T](work: Coroutine[Any, Any, T]) -> T:
    try:
        return asyncio.run(work)
    except StoreError as error:
        raise CommandError(str(error), reason="storage_failed") from None


async def _load(store: BackupStore) -> Catalog:
    catalog = await load_catalog(store)
    if not catalog.timelines and await store.size(OWNER) is None:
        raise CommandError(f"{store.location} contains no archive: give the location that the archiver writes to")
    return catalog


async def _request_base(store: BackupStore, seconds: float) -> tuple[str, BaseName]:
    timelines = (await _load(store)).timelines
    if not timelines or not (timeline := timelines[-1]).newest_base_path:
        raise CommandError("the newest timeline has no base, so its archiver is already taking one: see its log")
    bases = store.below(f"{timeline.name}/base")
    known = set(await bases.names())
    await store.replace(BASE_REQUEST, f"{timeline.newest_base_path}\n".encode())
    print_note("waiting for the archiver, which looks for a request once a minute")
    deadline = asyncio.get_running_loop().time() + seconds
    while asyncio.get_running_loop().time() < deadline:
        await asyncio.sleep(POLL_SECONDS)
        for name in set(await bases.names()) - known:
            if isinstance(base := parse_name(f"base/{name}", 0), BaseName):
                return timeline.name, base
    text = f"no base was stored within {seconds:g} s, and the request stays open: check the archiver's status and log"
    raise CommandError(text, UNKNOWN, reason="timeout")


async def _take_over(store: BackupStore, owner: str, *, force: bool) -> str | None:
    """Returns the former owner."""
    from oarlock.archive.writing.ownership import QUIET_SECONDS, is_being_written, record_owner

    catalog, former = await _load(store), await read_text(store, OWNER)
    if former != owner and is_being_written(catalog) and not force:
        raise CommandError(
            f"the archive was written in the last {QUIET_SECONDS} seconds, so its cluster may still need it. Stop its"
            " archiver and wait for that long, or add --force",
            reason="conflict",
            problem={"retryable": True},
        )
    await record_owner(store, owner)
    return former
