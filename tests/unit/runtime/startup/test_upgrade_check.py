"""Tests when a member refuses to start on data of an earlier release (rule 34, mixed versions)."""

from __future__ import annotations

import pytest

from oarlock.peers.releases import PeerStatus
from oarlock.runtime.startup.upgrade_check import explain_refusal

OLD, PREVIOUS, HELD_AT_4 = PeerStatus("b", "0.6.0", 5), PeerStatus("c", "0.7.0", 5), PeerStatus("c", "0.7.0", 4, 5)


@pytest.mark.parametrize(
    ("stored", "peers", "holds", "cause"),
    [
        (5, [PREVIOUS, OLD], False, "b, which runs Oarlock 0.6.0"),
        (0, [OLD], False, "b, which runs Oarlock 0.6.0"),
        (4, [], True, "cannot hold cluster version 4"),
        (1, [], True, "cannot hold cluster version 1"),
        (4, [HELD_AT_4], False, "cannot hold cluster version 4"),
    ],
)
def test_start_is_refused(stored, peers, holds, cause):
    assert cause in explain_refusal(stored, peers, holds=holds)


@pytest.mark.parametrize(
    ("stored", "peers", "holds"),
    [
        pytest.param(5, [PREVIOUS], True, id="a held rolling upgrade"),
        pytest.param(2, [], False, id="an upgrade with a stop"),
        pytest.param(2, [PeerStatus("b", "0.8.0", 5, 6)], True, id="an absent member returns to a held cluster"),
        pytest.param(0, [], True, id="a new held cluster"),
    ],
)
def test_start_is_allowed(stored, peers, holds):
    assert explain_refusal(stored, peers, holds=holds) == ""
