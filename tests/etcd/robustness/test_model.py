"""Validates recorded traffic with etcd's robustness model: linearizability, watches, and reads at past revisions."""

import contextlib
import copy
import json
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from tests.etcd.robustness import faults, programs
from tests.etcd.robustness.isolated_cluster import NAMES, PATIENCE_SECONDS, isolated_cluster
from tests.etcd.robustness.persisted import CommittedLog, Json
from tests.support.process_cluster import ProcessCluster

# The model knows only the compactions that clients request. Frequent snapshots make a restart rebuild from a snapshot.
OPTIONS = ("--keep-revisions", "all", "--snapshot-entries", "200", "--log-tail-mib", "0")
VALID = dict.fromkeys(("assumptions", "linearization", "watch", "serializable"), "Success")
PROFILES = ("etcd", "kubernetes")

pytestmark = pytest.mark.timeout(1800)


@contextlib.asynccontextmanager
async def recording(root: Path, profile: str) -> AsyncIterator[faults.Faults]:
    """Runs traffic during the `with` block, and then writes record.json and persisted.json to `root`."""
    programs.build()  # The network namespace has no access to Go's module proxy.
    async with isolated_cluster(root, *OPTIONS) as (cluster, network):
        endpoints = [member.client_url for member in cluster.members.values()]
        async with programs.running("traffic", profile, root / "record.json", *endpoints) as traffic:
            assert await traffic.receive() == "started"
            injector = faults.Faults(cluster, network, CommittedLog())
            await injector.wait_for_progress()
            yield injector
            await traffic.finish()
        await check_equal_hashes(cluster)
        for name, member in cluster.members.items():
            injector.log.collect(member.directory / "wal", (await cluster.status(name))["commit_index"])
    (root / "persisted.json").write_text(json.dumps(injector.log.requests()))


async def check_equal_hashes(cluster: ProcessCluster) -> None:
    """Compares the members' hashes at the revision before the final write, which requires a scan of each store."""
    revision = (await cluster.status(NAMES[0]))["revision"] - 1
    hashes = set()
    for member in cluster.members.values():
        url, headers = f"{member.client_url}/v3/maintenance/hashkv", {"Authorization": ""}
        response = await cluster.http.post(url, json={"revision": revision}, headers=headers, timeout=PATIENCE_SECONDS)
        hashes.add(response.raise_for_status().json()["hash"])
    assert len(hashes) == 1


async def validate(record: Path) -> dict[str, str]:
    async with programs.running("validate", record, record.with_name("persisted.json")) as validation:
        results: dict[str, str] = json.loads(await validation.receive())
        return results


def successful(record: Json, kind: str) -> Iterator[Json]:
    for client in record["Clients"]:
        for operation in client["Operations"] or ():
            response = operation["Response"]
            if operation["Request"]["Type"] == kind and not response["Error"] and not response["ClientError"]:
                yield operation


def watches(record: Json) -> Iterator[list[Json]]:
    """Yields the responses of each watch."""
    for client in record["Clients"]:
        for watch in client["Watches"] or ():
            yield watch.get("Responses", [])


async def check_under_faults(root: Path, profile: str, schedule: list[tuple[faults.Fault, bool]]) -> None:
    """Runs each fault of `schedule` against the leader if its flag is True, and otherwise against a follower."""
    async with recording(root, profile) as injector:
        for fault, hits_leader in schedule:
            leader = await injector.cluster.leader(PATIENCE_SECONDS)
            await fault(injector, leader if hits_leader else next(name for name in NAMES if name != leader))
            await injector.wait_for_progress()
    assert await validate(root / "record.json") == VALID

    record = json.loads((root / "record.json").read_text())
    counts = {
        "transactions": sum(1 for _ in successful(record, "txn")),
        "compactions": sum(1 for _ in successful(record, "compact")),
        "reads at a revision": sum(bool(one["Request"]["Range"]["Revision"]) for one in successful(record, "range")),
        "events": sum(len(response.get("Events", ())) for responses in watches(record) for response in responses),
    }
    print(counts)
    assert all(counts.values()), "the record does not exercise every validation"


@pytest.mark.parametrize("profile", PROFILES)
async def test_traffic_is_valid_while_the_leader_is_killed_paused_and_partitioned(tmp_path: Path, profile: str) -> None:
    await check_under_faults(tmp_path, profile, [(fault, True) for fault in faults.QUICK])


@pytest.mark.long
@pytest.mark.parametrize("repetition", range(2))
@pytest.mark.parametrize("profile", PROFILES)
async def test_traffic_is_valid_under_all_faults(tmp_path: Path, profile: str, repetition: int) -> None:
    await check_under_faults(tmp_path, profile, [(fault, leader) for fault in faults.ALL for leader in (True, False)])


def change_a_current_read(record: Json) -> None:
    reads = (one for one in successful(record, "range") if not one["Request"]["Range"]["Revision"])
    next(one for one in reads if one["Response"]["Range"]["KVs"])["Response"]["Range"]["KVs"][0]["Version"] += 1


def change_a_past_read(record: Json) -> None:
    reads = (
        one
        for one in successful(record, "range")
        if 0 < one["Request"]["Range"]["Revision"] < one["Response"]["Revision"]
    )
    next(one for one in reads if one["Response"]["Range"]["KVs"])["Response"]["Range"]["KVs"][0]["Version"] += 1


def make_a_visible_write_uncommitted(record: Json) -> None:
    """The validation drops this request, and must then notice that no request explains its revision."""
    for one in successful(record, "txn"):
        txn = one["Request"]["Txn"]
        if not txn["Conditions"] and txn["OperationsOnSuccess"][0]["Type"] == "put-operation":
            txn["OperationsOnSuccess"][0]["Put"]["Value"] = {"Value": "in no log"}
            one["Response"] = {"Error": "context deadline exceeded"}
            return


def drop_a_watch_response(record: Json) -> None:
    responses = max(watches(record), key=lambda responses: sum("Events" in one for one in responses))
    responses.remove([one for one in responses if "Events" in one][1])


async def test_each_validation_rejects_a_tampered_record(tmp_path: Path) -> None:
    async with recording(tmp_path, "etcd") as injector:
        for _ in range(3):
            await injector.wait_for_progress()
    assert await validate(tmp_path / "record.json") == VALID
    original = json.loads((tmp_path / "record.json").read_text())
    tampers: dict[Callable[[Json], None], str] = {
        change_a_current_read: "linearization",
        make_a_visible_write_uncommitted: "linearization",
        change_a_past_read: "serializable",
        drop_a_watch_response: "watch",
    }
    for tamper, validation in tampers.items():
        record = copy.deepcopy(original)
        tamper(record)
        (tmp_path / "tampered.json").write_text(json.dumps(record))
        assert (await validate(tmp_path / "tampered.json"))[validation].startswith("Failure")
