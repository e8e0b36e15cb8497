"""Defines the options and the notes of the commands that make the revision jump (safety rule 35, revision jump)."""

import time
from typing import Annotated

import typer

from oarlock.cluster.revision_jump import LUA_LIMIT, MAX_REVISION, MAX_SKEW_SECONDS, SHORT_SCALE

RESTORE_SECONDS = 86_400  # A restore may be reported this long after its first revision was chosen.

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
        help="Highest revision that clients may have seen. The new cluster starts above N. Give it if an earlier"
        " restore has asked for it, or if a clock is wrong.",
        show_default=False,
    ),
]


def revision_notes(revision: int, *, knows_later_revisions: bool = False) -> list[str]:
    """Returns what the user must check after a restore has jumped to `revision`.

    A revision on the clock's scale needs no check. One below it comes from --bump-revision, a slow clock or a member of
    an earlier release. An archive knows the later revisions, because it holds the timelines after the restored point.
    """
    notes, now = [], time.time()
    if revision > SHORT_SCALE.at(now + MAX_SKEW_SECONDS):
        notes.append(
            f"warning: the revision {revision} is higher than a restore would choose from the time alone. In any later"
            " restore of this cluster, give its latest revision with --min-revision, or fencing tokens can go backward"
        )
    elif revision < SHORT_SCALE.at(now - RESTORE_SECONDS) and not knows_later_revisions:
        notes.append(
            "if the old cluster was restored or recovered after this data was saved, clients may have seen revisions"
            f" above {revision}. If they have, restore again with --min-revision before clients connect, so that"
            " fencing tokens do not go backward"
        )
    if revision >= LUA_LIMIT:
        notes.append(
            "warning: the revision has more than 14 digits. Clients that use lua-cjson, such as APISIX, round such"
            " numbers, and can miss events"
        )
    return notes
