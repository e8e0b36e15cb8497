"""Opens the data directories and the backups that each release has stored (`tests/golden/releases/record.py`)."""

import hashlib
import json
import shutil
import tarfile
from pathlib import Path

import pytest
from tests.integration.support import ledger
from tests.support.in_process_member import RunningMember, running_member, until
from tests.support.releases import RELEASED, ROOT, V0_2_0, V0_3_0, V0_4_0, since

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.kv import KvMachine
from oarlock.typed import TypedMachine

pytestmark = pytest.mark.slow

MACHINES = {"store": KvMachine, "machine": lambda: TypedMachine(ledger.Original)}
CASES = [(release, "store") for release in RELEASED] + [(release, "machine") for release in since(RELEASED[1])]
WRITES = {"store": ("PUT", "/v1/kv/new"), "machine": ("POST", "/v1/commands/deposit")}


@pytest.fixture
def recorded(tmp_path: Path, release: str, kind: str) -> Path:
    with tarfile.open(ROOT / f"tests/golden/releases/{release}.tar.xz") as archive:
        archive.extractall(tmp_path, [entry for entry in archive if entry.name.startswith(f"./{kind}/")])
    return tmp_path / kind


def restricted_to(found: object, expected: object) -> object:
    """Returns `found` without the fields that the release did not have yet."""
    if isinstance(found, dict) and isinstance(expected, dict):
        return {name: restricted_to(found.get(name), value) for name, value in expected.items()}
    if isinstance(found, list) and isinstance(expected, list) and len(found) == len(expected):
        return [restricted_to(*pair) for pair in zip(found, expected, strict=True)]
    return found


async def check_upgraded(member: RunningMember, kind: str, expected: dict) -> None:
    """Checks that the member repeats the release's responses, and accepts a new write."""
    node = member.node
    await until(node, lambda: node.ready and node.status().cluster_version == LATEST_VERSION)
    for path, wanted in expected["reads"].items():
        assert restricted_to((await member.client.get(path)).json(), wanted) == wanted, path
    assert restricted_to((await member.peer.get("/admin/tokens")).json(), expected["tokens"]) == expected["tokens"]
    for retry in expected["retries"]:
        method, path, body, key = retry["request"]
        headers = {"idempotency-key": key, "content-type": "application/json"}
        repeated = await member.client.request(method, path, content=body, headers=headers)
        assert restricted_to(repeated.json(), retry["response"]) == retry["response"], key
    revision = node.revision
    assert (await member.client.request(*WRITES[kind], json={"who": "new"})).json()["revision"] == revision + 1


@pytest.mark.parametrize("ending", ["crashed", "stopped"])
@pytest.mark.parametrize(("release", "kind"), CASES)
async def test_data_directory_of_each_release_opens_whole(recorded: Path, kind: str, ending: str) -> None:
    async with running_member(recorded / ending, bootstrap=False, machine=MACHINES[kind]()) as member:
        await check_upgraded(member, kind, json.loads((recorded / f"{ending}.json").read_text()))
        assert (await member.peer.post("/admin/snapshot")).is_success, "the upgraded state passes every check"


@pytest.mark.parametrize(("release", "kind"), [(release, "store") for release in (V0_2_0, V0_3_0, V0_4_0)])
async def test_compressed_snapshot_rebuilds_the_state(recorded: Path, kind: str) -> None:
    """The recordings of the other releases have no compressed snapshot."""
    directory = recorded / "stopped"
    (compressed,) = directory.glob("snapshots/*/*.zst")
    for lost in (directory / "state", *set(directory.glob("snapshots/*")) - {compressed.parent}):
        shutil.rmtree(lost)
    async with running_member(directory, bootstrap=False, machine=MACHINES[kind]()) as member:
        await check_upgraded(member, kind, json.loads((recorded / "stopped.json").read_text()))


@pytest.mark.parametrize(("release", "kind"), CASES)
async def test_backup_of_each_release_is_restored_whole(recorded: Path, kind: str) -> None:
    backup = (recorded / "backup").read_bytes()
    digest = hashlib.sha256(backup).hexdigest()
    async with running_member(recorded / "new", bootstrap=False, machine=MACHINES[kind]()) as member:
        assert (await member.peer.put(f"/admin/backups/{digest}", content=backup)).is_success
        restore = {"digest": digest, "keep_revision": True, "keep_tokens": True}
        response = await member.peer.post(
            "/admin/bootstrap", json={"request_id": "r", "cluster_id": "c", "restore": restore}
        )
        assert response.is_success, response.text
        expected = json.loads((recorded / "stopped.json").read_text())
        await check_upgraded(member, kind, expected | {"retries": []})  # A restore drops expired idempotency records.
