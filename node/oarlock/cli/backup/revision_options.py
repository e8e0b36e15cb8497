"""Defines the options and the notes of the commands that make the revision jump (safety rule 35, revision jump)."""

from __future__ import annotations

from typing import Annotated

import typer

from oarlock.cluster.revision_jump import LUA_LIMIT, MAX_REVISION

BumpRevisionOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=MAX_REVISION,
        metavar="N",
        help="Raise the revision by exactly N, instead of by an amount that depends on the time. N must exceed the"
        " number of lost writes. Using the same N twice on the same data reuses revisions.",
        show_default=False,
    ),
]
MinRevisionOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=MAX_REVISION,
        metavar="N",
        help="Highest revision that clients may have seen. The revision jump starts from N if the data has a lower"
        " revision. Give it if the cluster was restored or recovered after this data was saved.",
        show_default=False,
    ),
]


def revision_notes(revision: int, *, knows_later_revisions: bool = False) -> list[str]:
    """Returns what the user must check after a restore has jumped to `revision`.

    An archive knows the later revisions, because it also holds the timelines after the restored point.
    """
    notes = []
    if not knows_later_revisions:
        notes.append(
            "if the old cluster was restored or recovered after this backup was taken, clients may have seen revisions"
            f" above {revision}. If they have, restore again with --min-revision before clients connect, so that"
            " fencing tokens do not go backward"
        )
    if revision >= LUA_LIMIT:
        notes.append(
            "warning: the revision has more than 14 digits. Clients that use lua-cjson, such as APISIX, round such"
            " numbers, and can miss events"
        )
    return notes
