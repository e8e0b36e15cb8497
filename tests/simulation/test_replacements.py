"""Combines each source of a new state with each second event, at every await of the replacement.

See rules 18 (snapshot installation), 51 (damage never spreads) and 52 (defragmentation).
"""

import pytest
from tests.simulation.scenarios import replacements as events
from tests.simulation.scenarios.replacements import Event, prepared, sweep

from oarlock.runtime.settings import RetainSnapshots

SOURCES = {
    "defragmentation": (events.defragmentation, RetainSnapshots.NEVER),
    "installation": (events.installation, RetainSnapshots.ALWAYS),
    "linked_installation": (events.linked_installation, RetainSnapshots.NEVER),
    "divergence": (events.divergence, RetainSnapshots.ALWAYS),
    "repair_from_snapshot": (events.repair, RetainSnapshots.ALWAYS),
    "repair_from_peer": (events.repair, RetainSnapshots.NEVER),
}
SECOND_EVENTS = (
    *(events.stop, events.power_loss, events.io_error, events.full_disk, events.leader_change),
    *(events.defragmentation, events.installation, events.divergence, events.repair),
)


@pytest.mark.ci_cases(
    *(f"{source}-stop" for source in SOURCES),
    *(f"{source}-io_error" for source in ("defragmentation", "linked_installation", "repair_from_snapshot")),
    *("defragmentation-installation", "defragmentation-repair", "defragmentation-defragmentation"),
    *("installation-full_disk", "installation-installation", "repair_from_peer-installation", "divergence-divergence"),
)
@pytest.mark.parametrize("second", SECOND_EVENTS)
@pytest.mark.parametrize("source", SOURCES)
def test_member_recovers_from_a_second_event_at_every_await(source: str, second: Event) -> None:
    first, policy = SOURCES[source]
    sweep(first, second, policy)


def test_leftover_file_and_unanswered_request_are_reported() -> None:
    with prepared(RetainSnapshots.NEVER) as run:
        assert run.problem() == ""
        run.member.state.path.with_name("state-9.mdb").touch()
        with pytest.raises(AssertionError, match="state-9"):
            run.recover()
        run.requests.append(run.member.loop.create_future())
        assert run.problem() == "a request has no response"
