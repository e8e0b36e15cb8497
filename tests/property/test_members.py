"""Members under random faults, from one seed each: what they told their clients is judged by what was committed."""

import random

import pytest
from tests.support.replica_cluster import ReplicaCluster

from oarlock.runtime.errors import RequestError


def life(seed: int) -> ReplicaCluster:
    """A hundred random acts, then healing."""
    rng = random.Random(seed)
    names = "abc" if rng.random() < 0.6 else "abcde"
    cluster = ReplicaCluster(names, seed=seed, loss=rng.choice((0.0, 0.05, 0.2)))
    cluster.elect()
    number = 0
    for _ in range(100):
        up = [n for n in names if cluster.site(n).up]
        match rng.randrange(18):
            case 0:
                left = "".join(n for n in names if rng.random() < 0.5)
                cluster.split(left, "".join(n for n in names if n not in left))
            case 1:
                cluster.split(names)
            case 2 if len(up) > 1:
                victim = rng.choice(up)
                rng.choice((cluster.kill, cluster.stop))(victim)
            case 3:
                down = [n for n in names if not cluster.site(n).up]
                if down:
                    cluster.restart(rng.choice(down))
            case 4:
                site = cluster.site(rng.choice(up))
                site.disk_hangs = not site.disk_hangs
            case 5:
                site = cluster.site(rng.choice(up))
                site.apply_waits = not site.apply_waits
            case 6:
                site = cluster.site(rng.choice(up))
                if site.core.durable_index >= site.machine.index > 0:
                    cluster.snapshot(site.id)
            case _:
                for _ in range(rng.randrange(1, 4)):
                    number += 1
                    name = rng.choice(up)
                    if rng.random() < 0.3:
                        cluster.read(name, b"read-%d" % number)
                    else:
                        cluster.submit(name, b"write-%d" % number)
        cluster.run(rng.choice((0.001, 0.01, 0.1, 0.1, 0.5, 1.5)))
    cluster.heal()
    cluster.settle()
    cluster.run(40.0)
    return cluster


@pytest.mark.parametrize("seed", range(100))
def test_outcomes_reported_to_clients_match_the_committed_log(seed: int) -> None:
    """Rule 8 over whole lives, X2 as far as the runtime goes: no write twice, none lost, no false `not_applied`."""
    cluster = life(seed)
    cluster.check_outcomes()
    assert [s.replica.writes.in_flight_bytes for s in cluster.sites.values()] == [0] * len(cluster.sites)
    assert not [s for s in cluster.sites.values() if s.replica._reads]


def test_random_faults_reach_every_kind_of_request_outcome() -> None:
    """The faults above are worth nothing if nothing fails in them. A hundred lives are enough to see all of it."""
    missing = {"superseded", "forward_broken", "stopping", "no_leader", "snapshot_installed", "leadership_lost"}
    results = readable = 0
    for cluster in map(life, range(100)):
        missing -= {refused.code for refused in cluster.rejections.values()}
        results += len(cluster.results)
        readable += len(cluster.readable)
        if not missing and results > 100 and readable > 40:
            break
    assert (missing, results > 100, readable > 40) == (set(), True, True)


def test_oracle_detects_injected_violations() -> None:
    """A judge that never condemns is none."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    cluster.submit(leader, b"x")
    cluster.run(0.5)
    cluster.check_outcomes()
    cluster.rejections[b"x"] = RequestError("superseded", "a lie")
    with pytest.raises(AssertionError, match="failed with the outcome not_applied"):
        cluster.check_outcomes()
    del cluster.rejections[b"x"]
    cluster.results[b"y"] = cluster.results[b"x"]
    with pytest.raises(AssertionError, match="acknowledged"):
        cluster.check_outcomes()
