"""Runs real members under one-way and two-way partitions, packet loss and connection resets.

Clients always reach every member, so the checked history includes the responses from the minority side.
"""

import contextlib
import itertools
import pathlib
from collections.abc import AsyncIterator, Iterable

import pytest
from tests.chaos.namespaces import DROP, EACH, RESET, Link, Network, between, deaf, mute, ring, some
from tests.chaos.scenario import ELECTION_SECONDS, Trial, trial

THREE = ("a", "b", "c")
FIVE = ("a", "b", "c", "d", "e")
STEPPED_DOWN_SECONDS = 2 * ELECTION_SECONDS + 2  # This includes a margin for a busy two-core host.


@contextlib.asynccontextmanager
async def networked(root: pathlib.Path, *names: str) -> AsyncIterator[tuple[Trial, Network]]:
    with Network(*names) as network:
        async with trial(root, *names, network=network) as t:
            yield t, network


@contextlib.asynccontextmanager
async def cut(
    t: Trial, network: Network, what: str, links: Iterable[Link], *, verdict: str = DROP, which: str = EACH
) -> AsyncIterator[None]:
    """Cuts the links during the block. Then checks that each receiver lost packets, and heals the cluster."""
    async with t.fault(what) as seen:
        network.cut(links, verdict=verdict, which=which)
        yield
        for receiver, packets in network.lost_packets().items():
            seen.saw(f"packets lost to {receiver}", packets)
        network.heal()
        await t.wait_until_healthy()


async def highest_term(t: Trial) -> int:
    return max(int(status["term"]) for status in (await t.cluster.statuses()).values())


async def test_isolated_leader_steps_down_and_is_replaced(tmp_path: pathlib.Path) -> None:
    async with networked(tmp_path, *THREE) as (t, network):
        old = await t.leader()
        async with cut(t, network, "the leader cut off from both others", between([old], t.others(old))):
            await t.cluster.until(
                "the old leader has stepped down", lambda found: found[old]["role"] != "leader", STEPPED_DOWN_SECONDS
            )
            await t.leader(other_than=old)
            await t.acknowledged()


@pytest.mark.long
async def test_isolated_follower_does_not_depose_the_leader_when_it_returns(tmp_path: pathlib.Path) -> None:
    """Pre-vote keeps the isolated follower from raising its term."""
    async with networked(tmp_path, *THREE) as (t, network):
        leader = await t.leader()
        term = (await t.cluster.status(leader))["term"]
        away = t.others(leader)[0]
        async with cut(t, network, "a follower cut off from both others", between([away], t.others(away))):
            await t.cluster.until(f"{away} is Isolated", lambda found: found[away]["state"] == "Isolated")
            await t.acknowledged(200)
        assert (await t.cluster.status(leader))["term"] == term


@pytest.mark.long
async def test_majority_of_five_elects_a_leader_when_the_leader_is_in_the_minority(tmp_path: pathlib.Path) -> None:
    async with networked(tmp_path, *FIVE) as (t, network):
        old = await t.leader()
        few = [old, t.others(old)[0]]
        many = t.others(*few)
        async with cut(t, network, "three of five cut off from the leader and one more", between(few, many)):
            await t.cluster.until(
                "only the majority has a leader",
                lambda found: [n for n in FIVE if n in found and found[n]["role"] == "leader"] in [[n] for n in many],
            )
            await t.acknowledged()


@pytest.mark.long
async def test_ring_of_overlapping_majorities_keeps_accepting_writes(tmp_path: pathlib.Path) -> None:
    """Each of the five members reaches a different majority. The leader may change, but elections must stop."""
    async with networked(tmp_path, *FIVE) as (t, network), cut(t, network, "a ring of majorities", ring(FIVE)):
        await t.acknowledged(300, seconds=40)
        term = await highest_term(t)
        await t.acknowledged(300, seconds=40)
        assert await highest_term(t) <= term + 2, (
            f"elections continue in the ring: more than two terms have passed since term {term}"
        )


async def test_bridge_partition_does_not_cause_repeated_elections(tmp_path: pathlib.Path) -> None:
    """A and B cannot reach each other, but C reaches both, as in Cloudflare's outage of 2020."""
    async with networked(tmp_path, *THREE) as (t, network):
        leader = await t.leader()
        other = t.others(leader)[0]
        what = "the leader and one follower cut off from each other, the third reaches both"
        async with cut(t, network, what, between([leader], [other])):
            await t.acknowledged(300)
            before = await highest_term(t)
            await t.acknowledged(300)
            after = await highest_term(t)
            assert after <= before + 1, (
                f"elections continue during the partition: the term rose from {before} to {after}"
            )


@pytest.mark.long
@pytest.mark.parametrize("how", [deaf, mute])
async def test_leader_steps_down_in_a_one_way_partition(tmp_path: pathlib.Path, how: object) -> None:
    """Check-quorum makes the leader step down, whether it cannot receive (deaf) or cannot send (mute)."""
    async with networked(tmp_path, *THREE) as (t, network):
        old = await t.leader()
        links = deaf(old, THREE) if how is deaf else mute(old, THREE)
        async with cut(t, network, f"the leader {'hears nobody' if how is deaf else 'is heard by nobody'}", links):
            await t.leader(other_than=old)
            await t.cluster.until(
                "the old leader has stepped down", lambda found: found[old]["role"] != "leader", STEPPED_DOWN_SECONDS
            )
            await t.acknowledged()


@pytest.mark.long
@pytest.mark.parametrize(
    "sides", [("a", "b", "c"), pytest.param(("ab", "cd", "e"), marks=pytest.mark.long)], ids="-".join
)
async def test_split_without_a_majority_has_no_leader_no_writes_and_no_new_term(
    tmp_path: pathlib.Path, sides: tuple[str, ...]
) -> None:
    """No side has a majority, and pre-vote keeps the term from rising."""
    names = "".join(sides)
    async with networked(tmp_path, *names) as (t, network):
        links = set[Link]().union(*(between(one, other) for one, other in itertools.combinations(sides, 2)))
        async with cut(t, network, f"a total split: {'-'.join(sides)}", links):
            await t.cluster.until(
                "nobody leads",
                lambda found: len(found) == len(names) and all(s["role"] != "leader" for s in found.values()),
                STEPPED_DOWN_SECONDS,
            )
            term = await highest_term(t)
            await t.nothing_acknowledged()
            found = await t.cluster.statuses()
            assert sorted(found) == sorted(names)
            assert {status["role"] for status in found.values()} <= {"follower", "pre-candidate"}
            assert await highest_term(t) == term


@pytest.mark.long
@pytest.mark.parametrize("how", [deaf, mute])
async def test_follower_in_a_one_way_partition_does_not_depose_the_leader(tmp_path: pathlib.Path, how: object) -> None:
    """The term stays the same during and after the partition."""
    async with networked(tmp_path, *THREE) as (t, network):
        leader = await t.leader()
        term = (await t.cluster.status(leader))["term"]
        odd = t.others(leader)[0]
        links = deaf(odd, THREE) if how is deaf else mute(odd, THREE)
        what = f"a follower {'hears nobody' if how is deaf else 'is heard by nobody'}"
        async with cut(t, network, what, links):
            await t.cluster.until(f"{odd} is Isolated", lambda found: found[odd]["state"] == "Isolated")
            await t.acknowledged(200)
        assert (await t.cluster.status(leader))["term"] == term


async def test_cluster_keeps_serving_under_random_packet_loss(tmp_path: pathlib.Path) -> None:
    async with (
        networked(tmp_path, *THREE) as (t, network),
        cut(t, network, "one packet in ten lost everywhere", between(THREE, THREE), which=some(10)),
    ):
        await t.acknowledged(300, seconds=60)


@pytest.mark.long
async def test_cluster_keeps_serving_under_random_connection_resets(tmp_path: pathlib.Path) -> None:
    """Any peer connection can be reset repeatedly, at any point in a message."""
    async with networked(tmp_path, *THREE) as (t, network):
        links = between(THREE, THREE)
        async with cut(t, network, "one packet in fifty reset", links, verdict=RESET, which=some(2)):
            await t.acknowledged(300, seconds=60)
