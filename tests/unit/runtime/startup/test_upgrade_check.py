"""Tests when a member refuses to start on data of an earlier release (rule 34, mixed versions)."""

import pytest

from oarlock.peers.releases import PeerStatus
from oarlock.runtime.startup.upgrade_check import explain_refusal


def peer(release: str, cluster_version: int, state: str = "Participating") -> PeerStatus:
    return PeerStatus("b", release, cluster_version, state)


OLD, PREVIOUS = peer("0.6.0", 5), peer("0.7.0", 5)


@pytest.mark.parametrize(
    ("stored", "peers", "holds", "cause"),
    [
        (5, [PREVIOUS, OLD], False, "b, which runs Oarlock 0.6.0"),
        (0, [OLD], False, "b, which runs Oarlock 0.6.0"),
        (4, [], True, "cannot hold version 4"),
        (1, [], True, "cannot hold version 1"),
        (4, [peer("0.7.0", 4)], False, "release 0.7 still use version 4"),
    ],
)
def test_start_is_refused(stored, peers, holds, cause):
    assert cause in explain_refusal(stored, peers, holds=holds)


@pytest.mark.parametrize(
    ("stored", "peers", "holds"),
    [
        pytest.param(5, [PREVIOUS], True, id="a held rolling upgrade"),
        pytest.param(2, [], False, id="an upgrade with a stop"),
        pytest.param(2, [peer("0.8.0", 5)], True, id="an absent member returns to a held cluster"),
        pytest.param(2, [peer("0.8.0", 2)], False, id="another member has just started"),
        pytest.param(5, [peer("0.6.0", 5, "Removed")], False, id="a removed member still runs"),
        pytest.param(0, [], True, id="a new held cluster"),
    ],
)
def test_start_is_allowed(stored, peers, holds):
    assert explain_refusal(stored, peers, holds=holds) == ""
